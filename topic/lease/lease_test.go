package lease_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A user calls a set, and fails the test on errors.
type user struct {
	*lease.Set
	t   *testing.T
	ctx context.Context
}

func open(t *testing.T, node *stele.Node) user {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	t.Cleanup(cancel)
	s, err := lease.Open(ctx, node, "test", lease.Config{})
	require.NoError(t, err)
	return user{s, t, ctx}
}

func (u user) acquire(name string) *lease.Lease {
	u.t.Helper()
	l, err := u.Acquire(u.ctx, name, lease.Options{Value: []byte("value")})
	require.NoError(u.t, err)
	return l
}

func errOf[T any](_ T, err error) error { return err }

func withCluster(t *testing.T, nodes int, test func(*testing.T, *topictest.Cluster)) {
	virtual.Test(t, func(t *testing.T) { test(t, feature.Start(t, nodes).Cluster) })
}

func withFaults(t *testing.T, seed uint64, test func(*testing.T, *testcluster.Cluster)) {
	testcluster.Run(t, testcluster.Options{Seed: seed, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		for i := range c.Size() {
			c.Eventually(func() bool { return c.Node(i).Internals().Meta.Require(5) == nil }, "cluster version 5")
		}
		test(c.T, c)
	})
}

func TestALeaseIsHeldUntilItIsReleased(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0))
		require.ErrorIs(t, errOf(s.Holder(s.ctx, "a")), lease.ErrNotHeld)
		first, other := s.acquire("a"), s.acquire("b")
		short, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()
		require.ErrorIs(t, errOf(s.Acquire(short, "a", lease.Options{})), context.DeadlineExceeded)
		require.ErrorIs(t, errOf(s.TryAcquire(s.ctx, "a", lease.Options{})), lease.ErrHeld)
		require.NoError(t, first.Context().Err())
		holder, err := s.Holder(s.ctx, "a")
		require.NoError(t, err)
		require.Equal(t, lease.Holder{Token: first.Token(), Value: []byte("value")}, holder)

		began, released := time.Now(), make(chan error, 1)
		time.AfterFunc(time.Second, func() { released <- first.Release(s.ctx) })
		second := s.acquire("a")
		require.Less(t, time.Since(began), 2*time.Second, "a waiter is woken")
		require.NoError(t, <-released)
		require.ErrorIs(t, context.Cause(first.Context()), lease.ErrReleased)
		require.Greater(t, second.Token(), other.Token())
		require.NoError(t, first.Release(s.ctx))
		require.NoError(t, errOf(s.Holder(s.ctx, "a")), "an old holder releases nothing")

		c.Stop(0)
		<-second.Context().Done()
		require.ErrorIs(t, context.Cause(second.Context()), stele.ErrClosed)
		require.ErrorIs(t, errOf(s.Acquire(s.ctx, "c", lease.Options{})), stele.ErrClosed)
	})
}

func TestBadInput(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0))
		for name, err := range map[string]error{
			"empty name": errOf(s.Acquire(s.ctx, "", lease.Options{})),
			"long name":  errOf(s.Holder(s.ctx, strings.Repeat("a", 513))),
			"short TTL":  errOf(s.Acquire(s.ctx, "a", lease.Options{TTL: time.Second - 1})),
			"long TTL":   errOf(s.TryAcquire(s.ctx, "a", lease.Options{TTL: 25 * time.Hour})),
			"value":      errOf(s.Acquire(s.ctx, "a", lease.Options{Value: make([]byte, 1025)})),
			"Break":      errOf(s.Break(s.ctx, "", lease.BreakOptions{})),
			"function":   s.Run(s.ctx, "a", lease.Options{}, nil),
			"token":      s.Advance(s.ctx, 1<<62+1),
			"set":        errOf(lease.Open(s.ctx, c.Node(0), "", lease.Config{})),
			"node":       errOf(lease.Open(s.ctx, nil, "a", lease.Config{})),
		} {
			assert.ErrorAs(t, err, new(*stele.InvalidError), name)
		}
		require.ErrorIs(t, errOf(s.Holder(s.ctx, "a")), lease.ErrNotHeld)
		require.NoError(t, errOf(s.TryAcquire(s.ctx, strings.Repeat("a", 512), lease.Options{TTL: 24 * time.Hour, Value: make([]byte, 1024)})))
	})
}

func TestRunHoldsTheLeaseUntilItsFunctionReturns(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s, result := open(t, c.Node(0)), errors.New("result")
		ctx, cancel := context.WithCancel(s.ctx)
		require.Equal(t, result, s.Run(ctx, "a", lease.Options{}, func(ctx context.Context, _ lease.Token) error {
			cancel()
			<-ctx.Done()
			time.Sleep(30 * time.Second)
			require.NoError(t, errOf(s.Holder(s.ctx, "a")))
			return result
		}))
		require.ErrorIs(t, errOf(s.Holder(s.ctx, "a")), lease.ErrNotHeld)
		require.Panics(t, func() {
			_ = s.Run(s.ctx, "a", lease.Options{}, func(context.Context, lease.Token) error { panic("bug") })
		})
		require.ErrorIs(t, errOf(s.Holder(s.ctx, "a")), lease.ErrNotHeld)
	})
}

func TestRunOutlastsAFullDisk(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s, calls := open(t, c.Node(0)), 0
		done := make(chan error)
		go func() {
			done <- s.Run(s.ctx, "a", lease.Options{}, func(ctx context.Context, _ lease.Token) error {
				calls++
				if calls == 1 {
					done <- nil
					<-ctx.Done()
					assert.ErrorIs(t, context.Cause(ctx), lease.ErrLost)
				}
				return ctx.Err()
			})
		}()
		<-done
		c.FillDisk(0)
		time.Sleep(time.Minute)
		c.FreeDisk(0)
		require.NoError(t, <-done)
		require.Equal(t, 2, calls)
	})
}

func TestALeaseSurvivesTheLeaderButNotItsHolder(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *topictest.Cluster) {
		client := c.Connect()
		s, waiter := open(t, client), open(t, c.Connect())
		l, err := s.Acquire(s.ctx, "a", lease.Options{TTL: 30 * time.Second})
		require.NoError(t, err)
		c.Kill(c.Leader(s.Topic(), 0))
		time.Sleep(40 * time.Second)
		require.NoError(t, l.Context().Err())

		// A holder that is paused renews nothing, and sees nothing until it resumes.
		c.CutClient(client, 0, 1, 2)
		began, ended := time.Now(), make(chan time.Time, 1)
		context.AfterFunc(l.Context(), func() { ended <- time.Now() })
		next := waiter.acquire("a")
		require.Less(t, time.Since(began), 45*time.Second)
		require.GreaterOrEqual(t, time.Since(<-ended), 6*time.Second, "a fifth of the TTL")
		require.ErrorIs(t, context.Cause(l.Context()), lease.ErrLost)
		require.Greater(t, next.Token(), l.Token())
	})
}

func TestTenuresNeverOverlap(t *testing.T) {
	for seed := range longtest.Pick[uint64](1, 20) {
		withFaults(t, seed, func(t *testing.T, c *testcluster.Cluster) {
			var holder atomic.Int64 // member number plus 1
			var last atomic.Uint64
			var runs sync.WaitGroup
			ctx, stop := context.WithCancel(t.Context())
			for i := range 3 {
				s := open(t, c.Node(i))
				runs.Go(func() {
					err := s.Run(ctx, "a", lease.Options{TTL: 2 * time.Second}, func(ctx context.Context, token lease.Token) error {
						assert.Zero(t, holder.Swap(int64(i)+1), "two holders")
						assert.Greater(t, uint64(token), last.Swap(uint64(token)))
						<-ctx.Done()
						time.Sleep(300 * time.Millisecond) // less than a fifth of the TTL
						holder.Store(0)
						return ctx.Err()
					})
					assert.ErrorIs(t, err, context.Canceled)
				})
			}
			rng := rand.New(rand.NewPCG(seed, 0))
			for range 6 {
				var victim int
				c.EventuallyLong(func() bool { victim = int(holder.Load()) - 1; return victim >= 0 }, "a holder")
				c.Jump(rng.IntN(3), time.Duration(rng.IntN(7200)-3600)*time.Second)
				c.Sleep(time.Duration(rng.IntN(2000)) * time.Millisecond)
				before := last.Load()
				c.Isolate(victim)
				c.EventuallyLong(func() bool { h := int(holder.Load()) - 1; return h >= 0 && h != victim }, "the lease passes on")
				require.GreaterOrEqual(t, last.Load(), before)
				c.Rejoin(victim)
			}
			stop()
			runs.Wait()
		})
	}
}

func TestTokensRiseAcrossAForcedRecovery(t *testing.T) {
	withFaults(t, 0, func(t *testing.T, c *testcluster.Cluster) {
		s := open(t, c.Node(1))
		require.NoError(t, s.Advance(s.ctx, 1<<60))
		s.acquire("kept")
		c.Sleep(5 * time.Second)
		c.Close(0)
		c.Sleep(10 * time.Second)
		lost := s.acquire("a")
		require.Greater(t, lost.Token(), lease.Token(1<<60))
		c.Kill(1)
		c.Kill(2)
		c.RecoverAlone(0)
		began := time.Now()
		c.Start(0)

		s = open(t, c.Node(0))
		require.Greater(t, s.acquire("a").Token(), lost.Token())
		s.acquire("kept")
		require.GreaterOrEqual(t, time.Since(began), 10*time.Second, "a restart does not shorten a lease")
	})
}

func TestTokensAfterARestore(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		s := open(t, c.Node(0))
		s.acquire("held")
		var archive bytes.Buffer
		require.NoError(t, errOf(backup.Write(s.ctx, c.Node(0), &archive, backup.Config{})))
		restore := func() {
			require.NoError(t, c.Node(0).DeleteTopic(s.ctx, s.Topic()))
			require.NoError(t, errOf(backup.Restore(s.ctx, c.Node(0), backup.RestoreConfig{}, bytes.NewReader(archive.Bytes()))))
			s = open(t, c.Node(0))
		}
		old := s.acquire("a")
		restore()
		require.Greater(t, s.acquire("held").Token(), old.Token())
		require.ErrorIs(t, context.Cause(old.Context()), lease.ErrLost)
		seen := s.acquire("a").Token()
		restore()
		require.NoError(t, s.Advance(s.ctx, seen))
		require.Greater(t, s.acquire("a").Token(), seen)
	})
}
