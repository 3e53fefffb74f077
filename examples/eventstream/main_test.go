//go:build integration

package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/topictest"
)

// pipes is a listener whose connections are in memory, so that they work in virtual time.
type pipes struct {
	conns chan net.Conn
	open  context.Context
	close context.CancelFunc
}

func newPipes() *pipes {
	p := &pipes{conns: make(chan net.Conn, 16)}
	p.open, p.close = context.WithCancel(context.Background())
	return p
}

func (p *pipes) dial(context.Context, string, string) (net.Conn, error) {
	dialed, accepted := net.Pipe()
	p.conns <- accepted
	return dialed, nil
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.open.Done():
		return nil, net.ErrClosed
	}
}

func (p *pipes) Addr() net.Addr { return new(net.TCPAddr) }
func (p *pipes) Close() error   { p.close(); return nil }

// An instance is the service on one node of a test cluster.
type instance struct {
	client
	server *http.Server
	stop   context.CancelFunc // stands for the signal
	failed chan error         // receives the error that ends the view
}

func start(t *testing.T, node *stele.Node) *instance {
	running, stop := context.WithCancel(t.Context())
	a := &app{node: node, token: token, running: running}

	port := newPipes()
	in := &instance{
		client: client{&http.Transport{DialContext: port.dial, DisableKeepAlives: true}, "service:80"},
		server: &http.Server{Handler: a.routes()},
		stop:   stop,
		failed: make(chan error, 1),
	}
	go func() { assert.ErrorIs(t, in.server.Serve(port), http.ErrServerClosed) }()
	go func() { in.failed <- a.keepView(context.Background()) }()

	t.Cleanup(func() {
		_ = in.server.Close()
		node.Abort()
		time.Sleep(time.Second) // a retry may be pausing
		synctest.Wait()
	})
	return in
}

func (in *instance) awaitReady(t *testing.T) *instance {
	t.Helper()
	require.Eventually(t, func() bool { return in.ready(t.Context()) == nil }, time.Minute, 100*time.Millisecond)
	return in
}

func startAll(t *testing.T, c *topictest.Cluster) (all []*instance) {
	for i := range c.Len() {
		all = append(all, start(t, c.Node(i)))
	}
	for _, in := range all {
		in.awaitReady(t)
	}
	return all
}

func requireStatus(t *testing.T, want int, err error) {
	t.Helper()
	var failure *statusError
	require.ErrorAs(t, err, &failure)
	require.Equal(t, want, failure.status, failure.text)
}

func (in *instance) requireCount(t *testing.T, kind string, want int) {
	t.Helper()
	got, err := in.count(t.Context(), kind)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestEveryNodeCountsWhatAnyHasAcknowledged(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		nodes := startAll(t, c)
		nodes[0].requireCount(t, "order", 0)

		for i := range 9 {
			require.NoError(t, nodes[i%3].append(t.Context(), "order", fmt.Sprint(i)))
			nodes[(i+1)%3].requireCount(t, "order", i+1)
			require.NoError(t, nodes[(i+2)%3].append(t.Context(), "order", fmt.Sprint(i)), "a repetition")
		}
		requireStatus(t, http.StatusBadRequest, nodes[0].append(t.Context(), "order", strings.Repeat("x", 65<<10)))

		// A node that is cut off gives no stale count, and one that starts meanwhile waits.
		c.Partition(2)
		require.NoError(t, nodes[0].append(t.Context(), "order", "9"))
		_, err := nodes[2].count(t.Context(), "order")
		requireStatus(t, http.StatusServiceUnavailable, err)

		c.Restart(2)
		require.ErrorIs(t, <-nodes[2].failed, stele.ErrClosed)
		restarted := start(t, c.Node(2))
		time.Sleep(time.Minute)
		requireStatus(t, http.StatusServiceUnavailable, restarted.ready(t.Context()))

		c.Heal()
		restarted.awaitReady(t).requireCount(t, "order", 10)
	})
}

func TestAStreamResumesOnAnyNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		nodes := startAll(t, c)

		var sent, received []event
		var cursor string
		for round := range 6 {
			for i := range 5 {
				e := event{fmt.Sprint("kind-", i), fmt.Sprintf("two\n\nlines %d-%d", round, i)}
				require.NoError(t, nodes[0].append(t.Context(), e.Kind, e.Text))
				sent = append(sent, e)
			}

			// All but the last stream leave events for the next.
			until := len(sent) - (5-round)%3
			require.NoError(t, nodes[round%3].follow(t.Context(), cursor, func(e event, at string) bool {
				received = append(received, e)
				cursor = at
				return len(received) < until
			}))
		}
		require.ElementsMatch(t, sent, received)

		requireStatus(t, http.StatusBadRequest, nodes[0].follow(t.Context(), "no-cursor", nil))
	})
}

func TestStreamsDoNotHoldUpAStop(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		in := startAll(t, topictest.Start(t, 1))[0]

		// One client reads, and one has stopped reading.
		ended := make(chan error)
		go func() { ended <- in.follow(t.Context(), "", func(event, string) bool { return true }) }()
		stuck, err := in.send(t.Context(), http.MethodGet, "/events", "", nil)
		require.NoError(t, err)
		defer stuck.Body.Close()
		for i := range 3 {
			require.NoError(t, in.append(t.Context(), "order", fmt.Sprint(i, strings.Repeat("x", 60<<10))))
		}
		synctest.Wait()

		in.stop()
		require.ErrorIs(t, <-ended, io.EOF)
		grace, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		require.NoError(t, in.server.Shutdown(grace))
	})
}

func TestAnOperatorReplacesOnlyADeadNode(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		nodes := startAll(t, c)
		require.NoError(t, nodes[2].append(t.Context(), "order", "tea"))
		added := start(t, c.Node(c.Add())).awaitReady(t)

		requireStatus(t, http.StatusUnauthorized, added.remove(t.Context(), "node-2", "another-token"))
		requireStatus(t, http.StatusConflict, added.remove(t.Context(), "node-2?dead", token))
		requireStatus(t, http.StatusNotFound, added.remove(t.Context(), "node-9", token))

		c.Kill(2)
		require.Eventually(t, func() bool { return added.remove(t.Context(), "node-2?dead", token) == nil }, 5*time.Minute, time.Second)
		added.requireCount(t, "order", 1)

		// The service ends on a live node that is removed.
		start(t, c.Node(c.Add())).awaitReady(t)
		require.Eventually(t, func() bool { return added.remove(t.Context(), "node-1", token) == nil }, 5*time.Minute, time.Second)
		select {
		case err := <-nodes[1].failed:
			require.ErrorAs(t, err, new(*stele.RemovedError))
		case <-time.After(time.Minute):
			t.Fatal("the removed node keeps serving")
		}
	})
}

// firstCursor returns the cursor after the first event.
func (in *instance) firstCursor(t *testing.T) (cursor string) {
	require.NoError(t, in.follow(t.Context(), "", func(_ event, at string) bool {
		cursor = at
		return false
	}))
	return cursor
}

func TestTheServiceOutlastsARestoreOfItsTopic(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		nodes := startAll(t, c)
		require.NoError(t, nodes[0].append(t.Context(), "order", "saved"))
		cursor := nodes[0].firstCursor(t)

		var file bytes.Buffer
		_, err := backup.Write(t.Context(), c.Node(0), &file, backup.Config{})
		require.NoError(t, err)
		require.NoError(t, nodes[0].append(t.Context(), "order", "lost"))
		require.NoError(t, c.Node(0).DeleteTopic(t.Context(), "events"))

		for _, pause := range []time.Duration{0, time.Minute} {
			time.Sleep(pause)
			for _, in := range nodes {
				_, err := in.count(t.Context(), "order")
				requireStatus(t, http.StatusServiceUnavailable, err)
				requireStatus(t, http.StatusServiceUnavailable, in.append(t.Context(), "order", "refused"))
			}
		}
		for _, in := range nodes {
			require.Empty(t, in.failed, "the process would exit")
			requireStatus(t, http.StatusServiceUnavailable, in.ready(t.Context()))
			requireStatus(t, http.StatusNotFound, in.remove(t.Context(), "node-9", token))
		}

		_, err = backup.Restore(t.Context(), c.Node(0), backup.RestoreConfig{}, &file)
		require.NoError(t, err, "no node has created the topic again")
		for i, in := range nodes {
			in.awaitReady(t).requireCount(t, "order", 1+i)
			require.NoError(t, in.append(t.Context(), "order", fmt.Sprint(i)))
		}
		requireStatus(t, http.StatusGone, nodes[1].follow(t.Context(), cursor, nil))
	})
}

func TestAnExpiredCursorStopsABrowser(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 1)
		in := startAll(t, c)[0]
		orders := stele.TopicPartition{Topic: "events", Partition: stele.PartitionOf([]byte("order"), 4)}
		for i := range 3 {
			require.NoError(t, in.append(t.Context(), "order", fmt.Sprint(i)))
		}
		cursor := in.firstCursor(t)
		in.requireCount(t, "order", 3) // or a deletion could overtake the view, and every request would get 503

		require.NoError(t, c.Node(0).DeleteRecords(t.Context(), orders, 1))
		require.NoError(t, in.follow(t.Context(), cursor, func(event, string) bool { return false }), "it has missed nothing")

		require.NoError(t, c.Node(0).DeleteRecords(t.Context(), orders, 2))
		requireStatus(t, http.StatusGone, in.follow(t.Context(), cursor, nil))
		in.firstCursor(t) // a new stream works
	})
}

func TestTheServiceStartsAfterEventsWereRemoved(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 1)
		in := startAll(t, c)[0]
		for i := range 3 {
			require.NoError(t, in.append(t.Context(), "order", fmt.Sprint(i)))
		}
		orders := stele.TopicPartition{Topic: "events", Partition: stele.PartitionOf([]byte("order"), 4)}
		require.NoError(t, c.Node(0).DeleteRecords(t.Context(), orders, 2))

		c.Restart(0)
		in = start(t, c.Node(0)).awaitReady(t)
		require.NoError(t, in.append(t.Context(), "order", "3"))
		in.requireCount(t, "order", 2)
	})
}

func TestAStreamThatIsOvertakenEndsWithAnExpiredID(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 1)
		in := startAll(t, c)[0]
		slow, err := in.send(t.Context(), http.MethodGet, "/events", "", nil)
		require.NoError(t, err)
		defer slow.Body.Close()

		const events = 400 // more than a reader buffers
		for i := range events {
			require.NoError(t, in.append(t.Context(), "order", fmt.Sprint(i, strings.Repeat("x", 60<<10))))
		}
		in.requireCount(t, "order", events) // or the deletion could overtake the view too, and every request would get 503

		orders := stele.TopicPartition{Topic: "events", Partition: stele.PartitionOf([]byte("order"), 4)}
		require.NoError(t, c.Node(0).DeleteRecords(t.Context(), orders, events))

		text, err := io.ReadAll(slow.Body)
		require.NoError(t, err)
		require.True(t, bytes.HasSuffix(text, []byte("\n\nid: expired\n\n")))
		requireStatus(t, http.StatusGone, in.follow(t.Context(), "expired", nil))
	})
}

func TestAnIdleStreamPassesAProxy(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		in := startAll(t, topictest.Start(t, 1))[0]
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second) // nginx closes a stream that is silent for 60 s
		defer cancel()

		response, err := in.send(ctx, http.MethodGet, "/events", "", nil)
		require.NoError(t, err)
		defer response.Body.Close()
		require.Equal(t, "no", response.Header.Get("X-Accel-Buffering"))

		text, err := io.ReadAll(response.Body)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, strings.Repeat(":\n\n", 4), string(text))
	})
}
