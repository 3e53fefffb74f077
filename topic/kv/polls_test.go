package kv_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

const (
	watchers  = 50
	roundTrip = 2 * time.Millisecond
)

// A crowd is many watchers on a client, whose requests to the store a test can count and hold up.
type crowd struct {
	*feature.Fixture
	writer user
	reader user

	requests atomic.Int64
	stick    atomic.Int64 // so many of the next requests get no response
}

type crowdTransport struct {
	transport.Transport
	crowd *crowd
}

func (t crowdTransport) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if _, id, _, _ := wire.DecodeAddress(req); method == "topic.request" && ext.ID(id) == ext.Stores {
		t.crowd.requests.Add(1)
		if t.crowd.stick.Add(-1) >= 0 {
			<-ctx.Done()
			return nil, ctx.Err()
		}
	}
	return t.Transport.Call(ctx, to, method, req)
}

func withCrowd(t *testing.T, test func(*crowd)) {
	virtual.Test(t, func(t *testing.T) {
		c := &crowd{Fixture: feature.On(t, nil)}
		net := transport.NewNetwork(1, nil)
		c.Cluster = topictest.StartOn(t, 1, func(name, _ string) transport.Transport { return crowdTransport{net.Transport(name + ":1"), c} })
		c.writer = open(t, c.Node(0), kv.Config{})
		c.reader = open(t, c.Connect(), kv.Config{})

		net.SetFaults(transport.Faults{MinLatency: roundTrip / 2, MaxLatency: roundTrip / 2})
		test(c)
	})
}

// A watcher notes what its watch yields.
type watcher struct {
	stop context.CancelFunc

	mu   sync.Mutex
	seen []string // "key=value"
	err  error
}

func (w *watcher) state() ([]string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seen, w.err
}

// watch starts n watchers of a prefix, each once the one before has begun to wait.
func (c *crowd) watch(n int, prefix string, after kv.Revision) (all []*watcher) {
	for range n {
		ctx, stop := context.WithCancel(c.Ctx)
		w := &watcher{stop: stop}
		all = append(all, w)

		var running sync.WaitGroup
		c.Cleanup(running.Wait)
		c.Cleanup(stop)
		running.Go(func() {
			for change, err := range c.reader.Watch(ctx, prefix, after) {
				w.mu.Lock()
				w.err = err
				for _, e := range change.Events {
					w.seen = append(w.seen, e.Key+"="+string(e.Value))
					clear(e.Value) // it belongs to this watcher alone
				}
				w.mu.Unlock()
			}
		})
		virtual.Sleep(2 * roundTrip)
	}
	return all
}

// put writes a key, and gives the watchers a few round trips.
func (c *crowd) put(key, value string) kv.Revision {
	revision := c.writer.put(key, value)
	virtual.Sleep(3 * roundTrip)
	return revision
}

func (c *crowd) allSaw(all []*watcher, want ...string) {
	c.Helper()
	for i, w := range all {
		seen, err := w.state()
		require.NoError(c, err, "watcher %d", i)
		require.Equal(c, want, seen, "watcher %d", i)
	}
}

func TestWatchersOfOneKeyShareTheirRequests(t *testing.T) {
	withCrowd(t, func(c *crowd) {
		all := c.watch(watchers, "a", 0)
		c.requests.Store(0)

		var want []string
		for i := range 10 {
			c.put("a", fmt.Sprint(i))
			want = append(want, fmt.Sprint("a=", i))
		}
		c.allSaw(all, want...)
		require.LessOrEqual(c, c.requests.Load(), int64(2*len(want)))
	})
}

func TestWatchersOfOtherKeysOrRevisionsGetTheirOwnChanges(t *testing.T) {
	withCrowd(t, func(c *crowd) {
		first := c.put("a", "first")
		early := c.watch(4, "a", 0)
		late := c.watch(4, "a", first)
		narrow := c.watch(4, "ab", first)
		whole := c.watch(4, "", first)

		// The writes come at any moment of a round trip, so the watchers fall in and out of step.
		wanted := map[string][]string{}
		for i := range 60 {
			key := []string{"a", "ab", "b"}[i%3]
			c.writer.put(key, fmt.Sprint(i))
			for n := range len(key) + 1 {
				wanted[key[:n]] = append(wanted[key[:n]], fmt.Sprint(key, "=", i))
			}
			virtual.Sleep(time.Duration(i%7) * roundTrip / 4)
		}
		virtual.Sleep(3 * roundTrip)

		c.allSaw(early, append([]string{"a=first"}, wanted["a"]...)...)
		c.allSaw(late, wanted["a"]...)
		c.allSaw(narrow, wanted["ab"]...)
		c.allSaw(whole, wanted[""]...)
	})
}

func TestAStuckPollHoldsUpOneWatcher(t *testing.T) {
	withCrowd(t, func(c *crowd) {
		all := c.watch(watchers, "a", 0)
		c.stick.Store(1)
		c.put("a", "1")
		c.put("a", "2")

		behind := 0
		for _, w := range all {
			if seen, _ := w.state(); len(seen) < 2 {
				behind++
			}
		}
		require.Equal(c, 1, behind)

		virtual.Sleep(10 * time.Second)
		c.allSaw(all, "a=1", "a=2")
	})
}

func TestANewWatcherDoesNotWaitForTheStuckPollsOfOthers(t *testing.T) {
	withCrowd(t, func(c *crowd) {
		old := c.watch(4, "a", 0)

		// Both of the polls that they share next are stuck.
		c.stick.Store(2)
		first := c.put("a", "1")
		fresh := c.watch(1, "a", first)
		c.put("a", "2")

		c.allSaw(fresh, "a=2")
		c.allSaw(old[:1], "a=1")
	})
}

func TestAWatcherThatEndsLeavesItsPollToAnother(t *testing.T) {
	withCrowd(t, func(c *crowd) {
		all := c.watch(watchers, "a", 0)
		c.requests.Store(0)

		// The first to arrive are the ones that poll.
		const ended = 5
		for _, w := range all[:ended] {
			w.stop()
			virtual.Sleep(roundTrip)
			_, err := w.state()
			require.ErrorIs(c, err, context.Canceled)
		}
		require.LessOrEqual(c, c.requests.Load(), int64(ended))

		c.put("a", "1")
		c.allSaw(all[ended:], "a=1")
	})
}

func TestAllWatchersLearnOfAFailureAtOnce(t *testing.T) {
	withCrowd(t, func(c *crowd) {
		all := c.watch(watchers, "a", 0)
		hasEnded := func(w *watcher) bool {
			_, err := w.state()
			return err != nil
		}

		require.NoError(c, c.Node(0).DeleteTopic(c.Ctx, c.writer.Topic()))
		for !hasEnded(all[0]) && !hasEnded(all[1]) {
			virtual.Sleep(roundTrip)
		}
		virtual.Sleep(5 * roundTrip)

		for _, w := range all {
			_, err := w.state()
			assert.ErrorIs(c, err, stele.ErrTopicDeleted)
		}
	})
}
