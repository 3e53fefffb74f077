package topictest_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func start(t *testing.T, n int) *topictest.Cluster {
	c := topictest.Start(t, n)
	_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{})
	require.NoError(t, err)
	require.EqualValues(t, 0, produce(t, c.Node(0)))
	return c
}

func produce(t *testing.T, n *stele.Node) stele.Offset {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	p, err := n.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	at, err := p.Produce(ctx, "orders", stele.Record{Value: []byte("x")})
	require.NoError(t, err)
	return at[0].Offset
}

func TestLeaderLoss(t *testing.T) {
	test := func(t *testing.T) {
		c := start(t, 3)
		old := c.Leader("orders", 0)
		c.Kill(old)
		require.ErrorIs(t, c.Node(old).WaitReady(t.Context()), stele.ErrClosed)
		next := c.Leader("orders", 0)
		require.NotEqual(t, old, next)
		require.EqualValues(t, 1, produce(t, c.Node(next)))
		c.Restart(old)
		c.WaitReady()
		require.EqualValues(t, 2, produce(t, c.Node(old)))
	}
	t.Run("real", test)
	t.Run("virtual", func(t *testing.T) { synctest.Test(t, test) })
}

func TestWipeAndAdd(t *testing.T) {
	test := func(t *testing.T) {
		c := start(t, 3)
		before := c.Node(1).Status().Node
		c.Wipe(1)
		c.Restart(1)
		c.WaitReady()
		require.NotEqual(t, before, c.Node(1).Status().Node)
		require.EqualValues(t, 1, produce(t, c.Node(1)))
		require.Equal(t, 3, c.Add())
		require.Equal(t, "node-3", c.Node(3).Name())
		require.EqualValues(t, 2, produce(t, c.Node(3)))
	}
	t.Run("real", func(t *testing.T) { longtest.Skip(t); test(t) })
	t.Run("virtual", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			begin := time.Now()
			test(t)
			require.Less(t, time.Since(begin), 25*time.Second, "admission takes 30 s in production")
		})
	})
}

func TestPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		old := c.Leader("orders", 0)
		c.Partition(old)
		require.NotEqual(t, old, c.Leader("orders", 0))
		old = c.MetadataLeader()
		c.Partition(old)
		require.NotEqual(t, old, c.MetadataLeader())
		c.Restart(old)
		require.False(t, virtual.Until(5*time.Second, time.Second, func() bool { return c.Node(old).Readiness().Ready() }))
		c.Heal()
		c.WaitReady()
		require.EqualValues(t, 1, produce(t, c.Node(old)))
	})
}

func TestCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		old := c.Leader("orders", 0)
		a, b := (old+1)%3, (old+2)%3
		c.Cut(old, a)
		require.EqualValues(t, 1, produce(t, c.Node(old)), "one follower is enough")
		c.Restart(a)
		c.Cut(old, b)
		require.NotEqual(t, old, c.Leader("orders", 0), "cuts add up and outlast a restart")
		c.Heal()
		require.EqualValues(t, 2, produce(t, c.Node(old)))
	})
}

func TestCutOneWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		leader := c.MetadataLeader()
		mute, other := (leader+1)%3, (leader+2)%3
		c.CutOneWay(mute, leader)
		c.CutOneWay(mute, other)
		_, err := c.Node(leader).CreateTopic(t.Context(), "orders", stele.TopicConfig{Replicas: 3})
		require.NoError(t, err)
		require.True(t, virtual.Until(time.Second, 10*time.Millisecond, func() bool { return len(c.Node(mute).Topics()) == 1 }), "it still receives")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err = c.Node(mute).ListTopics(ctx)
		require.Error(t, err, "it cannot send")
	})
}

func TestStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 3)
		old := c.Leader("orders", 0)
		begin := time.Now()
		c.Stop(old)
		require.NotEqual(t, old, c.Leader("orders", 0))
		require.Less(t, time.Since(begin), 150*time.Millisecond, "a transfer needs no election timeout")
		c.Stop(old)
		c.Restart(old)
		c.WaitReady()
		require.EqualValues(t, 1, produce(t, c.Node(old)))
	})
}

func TestFillDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, 1)
		c.FillDisk(0)
		for range 2 {
			p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			_, err = p.Produce(ctx, "orders", stele.Record{Value: []byte("x")})
			cancel()
			require.ErrorAs(t, err, new(*stele.DiskFullError))
			c.Restart(0)
			c.WaitReady()
			virtual.Sleep(time.Second)
		}
		c.FreeDisk(0)
		require.EqualValues(t, 1, produce(t, c.Node(0)))
	})
}

func TestKillRightAfterStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		c.Kill(c.MetadataLeader())
		cfg := stele.TopicConfig{Replicas: 3, Retention: stele.Retention{Age: time.Hour}}
		_, err := c.Node(c.MetadataLeader()).CreateTopic(t.Context(), "orders", cfg)
		require.NoError(t, err)
	})
}

func TestRestartAll(t *testing.T) {
	for _, n := range []int{1, 6} {
		synctest.Test(t, func(t *testing.T) {
			c := start(t, n)
			require.Equal(t, n, c.Len())
			require.NoError(t, c.Node(0).Close(t.Context()))
			for i := range n {
				c.Restart(i)
			}
			c.WaitReady()
			require.EqualValues(t, 1, produce(t, c.Node(n-1)))
		})
	}
}

// fatalRecorder reports Fatalf on a channel instead of failing the test.
type fatalRecorder struct {
	testing.TB
	message chan string
}

func (r fatalRecorder) Fatalf(format string, args ...any) {
	r.message <- fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestMisuse(t *testing.T) {
	for want, misuse := range map[string]func(testing.TB){
		"0 nodes: want at least 1": func(t testing.TB) { topictest.Start(t, 0) },
		"Config.Tick":              func(t testing.TB) { topictest.Start(t, 3, func(c *stele.Config) { c.Tick = 1 }) },
		"node 1: want 0 to 0":      func(t testing.TB) { topictest.Start(t, 1).Kill(1) },
		"to itself":                func(t testing.TB) { topictest.Start(t, 1).Cut(0, 0) },
		`topic "missing"`:          func(t testing.TB) { topictest.Start(t, 1).Leader("missing", 0) },
	} {
		synctest.Test(t, func(t *testing.T) {
			r := fatalRecorder{t, make(chan string)}
			go func() {
				defer close(r.message)
				misuse(r)
			}()
			require.Contains(t, <-r.message, want)
		})
	}
}

func BenchmarkStart(b *testing.B) {
	for b.Loop() {
		c := topictest.Start(b, 3)
		for i := range c.Len() {
			c.Kill(i)
		}
	}
}

func TestStartWaitsForNoElectionTimeout(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		began := time.Now()
		topictest.Start(t, 3)

		// Its 30 or so messages in a row take up to 2 ms each. An election timeout is at least 200 ms.
		require.Less(t, time.Since(began), 70*time.Millisecond)
	})
}
