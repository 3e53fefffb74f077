package lease_test

import (
	"bytes"
	"context"
	"iter"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/topictest"
)

// long is a lease that is not renewed during a test, and does not expire.
var long = lease.Options{TTL: time.Hour}

// entry returns the listing of the set's only lease.
func (u user) entry() (e lease.Entry) {
	u.t.Helper()
	for found, err := range u.All(u.ctx, "") {
		require.NoError(u.t, err)
		e = found
	}
	return e
}

// enqueue starts n waiters for the lease "a", one after the other. Each passes its number and its
// result to done.
func (u user) enqueue(all *sync.WaitGroup, n int, opts lease.Options, done func(int, *lease.Lease, error)) {
	for i := range n {
		all.Go(func() { l, err := u.Acquire(u.ctx, "a", opts); done(i, l, err) })
		synctest.Wait()
	}
	time.Sleep(500 * time.Millisecond)
}

func TestWaitersAreServedInOrderForThreeWritesEach(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0))
		writes := func() int {
			ranges, err := c.Node(0).Offsets(s.ctx, s.Topic())
			require.NoError(t, err)
			return int(ranges[0].End)
		}
		for _, n := range []int{20, 200} {
			first, before := s.acquire("a"), writes()
			var all sync.WaitGroup
			served := make(chan int, n)
			s.enqueue(&all, n, lease.Options{}, func(i int, l *lease.Lease, err error) {
				served <- i
				if assert.NoError(t, err) {
					assert.NoError(t, l.Release(s.ctx))
				}
			})
			require.NoError(t, first.Release(s.ctx))
			all.Wait()
			t.Logf("%d waiters: %d writes", n, writes()-before)
			require.LessOrEqual(t, writes()-before, 3*n+2, "and the first holder's release and renewal")
			for i := range n {
				require.Equal(t, i, <-served)
			}
		}
	})
}

func TestDeadWaitersDelayOthersBySeconds(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0))
		for dead, limit := range map[int]time.Duration{1: 3 * time.Second, 200: 7 * time.Second} {
			first, client := s.acquire("a"), c.Connect()
			var all sync.WaitGroup
			open(t, client).enqueue(&all, dead, long, func(_ int, _ *lease.Lease, err error) { assert.ErrorIs(t, err, stele.ErrClosed) })
			client.Abort()
			served := make(chan int, 3)
			s.enqueue(&all, 3, long, func(i int, l *lease.Lease, err error) {
				served <- i
				if assert.NoError(t, err) {
					assert.NoError(t, l.Release(s.ctx))
				}
			})
			require.Equal(t, dead+3, s.entry().Waiters)
			began := time.Now()
			require.NoError(t, first.Release(s.ctx))
			all.Wait()
			t.Logf("%d dead waiters: %v", dead, time.Since(began))
			require.Less(t, time.Since(began), limit)
			require.Equal(t, []int{0, 1, 2}, []int{<-served, <-served, <-served})
		}
	})
}

func TestASlowWaiterKeepsItsPlace(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s, client := open(t, c.Node(0)), c.Connect()
		var all sync.WaitGroup
		type turn struct {
			who string
			*lease.Lease
		}
		turns, first := make(chan turn, 3), s.acquire("a")
		for i, u := range []user{open(t, client), s, s} {
			u.enqueue(&all, 1, long, func(_ int, l *lease.Lease, err error) {
				assert.NoError(t, err)
				turns <- turn{[]string{"slow", "second", "third"}[i], l}
			})
		}
		c.CutClient(client, 0)
		require.NoError(t, first.Release(s.ctx))
		require.ErrorIs(t, errOf(s.TryAcquire(s.ctx, "a", long)), lease.ErrHeld, "it does not jump the queue")
		c.Heal()
		time.Sleep(20 * time.Second)
		for _, want := range []string{"second", "slow", "third"} {
			got := <-turns
			require.Equal(t, want, got.who)
			require.NoError(t, got.Release(s.ctx))
		}
		all.Wait()
	})
}

func TestAWaiterThatGivesUpDelaysNobody(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s, client := open(t, c.Node(0)), c.Connect()
		s.acquire("a")
		short, cancel := context.WithTimeout(s.ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, errOf(open(t, client).Acquire(short, "a", long)), context.DeadlineExceeded)
		client.Abort()
		require.Zero(t, s.entry().Waiters)
	})
}

func TestBreak(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0))
		next, stop := iter.Pull2(s.Watch(s.ctx, "a"))
		defer stop()
		watched := func(l *lease.Lease) {
			t.Helper()
			h, err, _ := next()
			for err == nil && h.Token == 0 { // between two holders
				h, err, _ = next()
			}
			require.NoError(t, err)
			require.Equal(t, lease.Holder{Token: l.Token(), Value: []byte("value")}, h)
		}
		nobody, err, _ := next()
		require.NoError(t, err)
		require.Zero(t, nobody)
		require.ErrorIs(t, errOf(s.Break(s.ctx, "a", lease.BreakOptions{})), lease.ErrNotHeld)

		held := s.acquire("a")
		for _, step := range []struct {
			name           string
			force, release bool
			after, within  time.Duration
		}{
			{"expiry", false, false, 9 * time.Second, 11 * time.Second},
			{"release", false, true, 2 * time.Second, 3 * time.Second},
			{"force", true, false, 0, time.Second},
		} {
			old, began := held, time.Now()
			watched(old)
			require.ErrorIs(t, errOf(s.Break(s.ctx, "a", lease.BreakOptions{Token: old.Token() + 1, Force: step.force})), lease.ErrNotHeld)
			require.False(t, s.entry().Broken)
			h, err := s.Break(s.ctx, "a", lease.BreakOptions{Force: step.force})
			require.NoError(t, err)
			require.Equal(t, old.Token(), h.Token)
			require.Equal(t, !step.force, s.entry().Broken)
			if step.release {
				<-old.Context().Done()
				require.NoError(t, old.Release(s.ctx))
			}
			held = s.acquire("a")
			require.WithinRange(t, time.Now(), began.Add(step.after), began.Add(step.within), step.name)
			require.Greater(t, held.Token(), old.Token())
			require.Equal(t, step.force, old.Context().Err() == nil, "only force lets tenures overlap")
			<-old.Context().Done()
			require.ErrorIs(t, context.Cause(old.Context()), lease.ErrLost)
			require.NoError(t, old.Release(s.ctx))
		}
		watched(held)

		released, began := make(chan error, 1), time.Now()
		time.AfterFunc(10*time.Second, func() { released <- held.Release(s.ctx) })
		nobody, err, _ = next()
		require.NoError(t, err)
		require.Zero(t, nobody)
		require.Less(t, time.Since(began), 11*time.Second, "the watcher is woken")
		require.NoError(t, <-released)
		require.NoError(t, c.Node(0).DeleteTopic(s.ctx, s.Topic()))
		_, err, _ = next()
		require.ErrorIs(t, err, stele.ErrTopicDeleted)
	})
}

func TestBreaksAndWaitersAfterARestore(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0))
		old := s.acquire("a")
		var all sync.WaitGroup
		s.enqueue(&all, 2, long, func(_ int, _ *lease.Lease, err error) { assert.ErrorIs(t, err, stele.ErrTopicDeleted) })
		require.NoError(t, errOf(s.Break(s.ctx, "a", lease.BreakOptions{Token: old.Token()})))
		want := s.entry()
		var archive bytes.Buffer
		require.NoError(t, errOf(backup.Write(s.ctx, c.Node(0), &archive, backup.Config{})))
		require.NoError(t, c.Node(0).DeleteTopic(s.ctx, s.Topic()))
		all.Wait()
		require.NoError(t, errOf(backup.Restore(s.ctx, c.Node(0), backup.RestoreConfig{}, &archive)))

		restored, began := open(t, c.Node(0)), time.Now()
		require.True(t, want.Broken && want.Waiters == 2)
		require.Equal(t, want, restored.entry())
		require.Greater(t, restored.acquire("a").Token(), old.Token())
		require.Less(t, time.Since(began), 15*time.Second, "the TTL and two calls")
	})
}
