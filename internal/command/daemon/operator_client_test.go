//go:build integration

package daemon

import (
	"context"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A client is a process with a queue's worker. It runs through all steps, until the worker returns.
type client struct {
	node   *stele.Node
	of     *deployment
	mayEnd bool       // another cluster has had the addresses for a while
	ended  chan error // receives the result of the worker
	seen   *sync.Map  // the words that the worker has received
}

func (o *operator) startClient() {
	c := client{
		node:  o.production.connect(),
		of:    o.production,
		ended: make(chan error, 1),
		seen:  new(sync.Map),
	}
	o.client = c
	o.Cleanup(c.node.Abort)

	queue, err := c.node.EnsureQueue(c.of.Within(time.Minute), "t", "mail", stele.QueueConfig{})
	require.NoError(o, err)
	go func() {
		c.ended <- queue.Run(o.Context(), func(_ context.Context, m stele.QueueMessage) error {
			c.seen.Store(string(m.Value), true)
			return nil
		})
	}()
}

// awaitClient checks that the client receives a word within a minute, or has a cause to end so that its supervisor restarts it.
func (o *operator) awaitClient(word string) {
	if o.client.node == nil {
		o.startClient()
	}

	c := o.client
	acted := func() bool {
		_, seen := c.seen.Load(word)
		return seen || len(c.ended) > 0
	}
	require.True(o, virtual.Until(time.Minute, 200*time.Millisecond, acted), "the client has neither gone on nor returned")
	if len(c.ended) == 0 {
		require.Same(o, o.production, c.of)
		o.client.mayEnd = false
		return
	}

	require.ErrorAs(o, <-c.ended, new(*stele.ClusterReplacedError))
	require.True(o, c.of != o.production || c.mayEnd, "the client has ended on silence")
	o.note("restarted a client")
	c.node.Abort()
	o.startClient()
	o.awaitClient(word)
}
