//go:build integration

package killtest

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/mailer"
	"github.com/stelelog/stele/raftlog"
)

// eventsFile has a line of JSON for each event of the mailer. All nodes append to it.
const eventsFile = "events"

// A MailerNode is the Node of TestMailerUnderKills.
type MailerNode struct {
	spec
	node    *stele.Node
	mailer  *mailer.Mailer
	events  *os.File
	stopped atomic.Bool // the writers
	writers sync.WaitGroup
}

// Open starts the node, its writers, and workers on the node and on a client.
func (n *MailerNode) Open(cfg mailer.Config, _ *bool) (err error) {
	ctx := context.Background()
	n.node = n.openMember()
	n.events, err = os.OpenFile(filepath.Join(n.Dir, eventsFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(err)

	persist(func() (stele.Topic, error) { return n.node.EnsureTopic(ctx, mailer.Jobs, mailer.JobsConfig) })
	persist(func() (stele.Topic, error) { return n.node.EnsureTopic(ctx, mailer.Letters, stele.TopicConfig{}) })
	n.mailer = persist(func() (*mailer.Mailer, error) { return mailer.Open(ctx, n.node, cfg, n.record) })

	client := persist(func() (*stele.Node, error) {
		return stele.Connect(ctx, stele.ClientConfig{Addrs: []string{n.Peers[n.Index].Addr}})
	})
	remote := persist(func() (*mailer.Mailer, error) { return mailer.Open(ctx, client, cfg, n.record) })

	for _, m := range []*mailer.Mailer{n.mailer, remote} {
		go func() {
			for {
				persist(func() (bool, error) { return false, m.Work(ctx) })
			}
		}()
	}
	n.writers.Go(func() { n.repeat(n.mailer.Send, 1500*time.Millisecond) })
	n.writers.Go(func() { n.repeat(n.mailer.Operate, 2*time.Second) })
	return nil
}

func (n *MailerNode) record(e mailer.Event) {
	line, err := json.Marshal(e)
	must(err)

	// The newline comes first, so that a write which a kill has cut short spoils no other.
	_, err = n.events.Write(append([]byte("\n"), line...))
	must(err)
}

// repeat makes a call with random pauses of up to d, until the writers are stopped.
func (n *MailerNode) repeat(call func(context.Context) error, d time.Duration) {
	for ; !n.stopped.Load(); time.Sleep(rand.N(d)) {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		if err := call(ctx); err != nil && stele.OutcomeOf(err) == stele.OutcomeRefused {
			must(err)
		}
		cancel()
	}
}

// StopWriters returns once the node neither sends jobs nor operates the queue.
func (n *MailerNode) StopWriters(_ bool, _ *bool) error {
	n.stopped.Store(true)
	n.writers.Wait()
	return nil
}

// Leads reports whether the node leads the queue's partition.
func (n *MailerNode) Leads(_ bool, leads *bool) error {
	*leads = slices.ContainsFunc(n.node.Status().Partitions, func(p stele.PartitionStatus) bool {
		return p.Topic == mailer.Jobs && p.Role == raftlog.RoleLeaderActive
	})
	return nil
}

// InSync fails unless the node has a complete replica of both topics.
func (n *MailerNode) InSync(_ bool, _ *bool) error {
	return checkInSync(n.node, map[string]int{mailer.Jobs: 1, mailer.Letters: 1})
}

// Read ends all delays, and returns the books once the queue is idle.
func (n *MailerNode) Read(_ bool, books *mailer.Books) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := n.mailer.RetryNow(ctx); err != nil {
		return err
	}

	read, err := n.mailer.Read(ctx)
	if err == nil {
		*books = *read
	}
	return err
}
