//go:build integration

package clustertest

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func probe(n *stele.Node) (status int, body string) {
	w := httptest.NewRecorder()
	n.InSyncHandler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	return w.Code, w.Body.String()
}

func waitInSync(t *testing.T, n *stele.Node, d time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return n.WaitInSync(ctx)
}

func planStop(t *testing.T, n *stele.Node, name string) stele.StopPlan {
	plan, err := n.PlanStop(t.Context(), name)
	require.NoError(t, err)
	return plan
}

// write produces to "orders" through n without a pause, until stop is called. No write
// may fail or take longer than a few elections.
func write(t *testing.T, n *stele.Node) (stop func()) {
	p, err := n.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	var stopped atomic.Bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := uint32(0); !stopped.Load(); i++ {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			_, err := p.ProduceTo(ctx, "orders", i%2, stele.Record{Value: make([]byte, 1000)})
			cancel()
			if !assert.NoError(t, err) {
				return
			}
		}
	}()
	return func() { stopped.Store(true); <-done }
}

func start(t *testing.T) *topictest.Cluster {
	c := topictest.Start(t, 3, func(cfg *stele.Config) { cfg.DiskReserve = 16 << 20 })
	require.NoError(t, waitInSync(t, c.Node(0), time.Second), "a first start")
	_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 2})
	require.NoError(t, err)
	return c
}

// A node that cannot copy its backlog is ready, but not in sync.
func TestReadyButBehind(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t)
		require.True(t, planStop(t, c.Node(0), "node-1").Safe())
		c.Stop(2)
		plan := planStop(t, c.Node(0), "node-1")
		require.Equal(t, "stopping node-1 would leave the metadata and 2 partition(s) (orders/0, orders/1) without a caught-up majority", plan.String())
		require.True(t, planStop(t, c.Node(0), "node-2").Safe(), "it is down already")

		c.Restart(2)
		require.NoError(t, waitInSync(t, c.Node(2), time.Minute))
		c.FillDisk(2)
		c.Stop(2)
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		_, err = p.ProduceTo(t.Context(), "orders", 1, stele.Record{Value: make([]byte, 4<<20)})
		require.NoError(t, err)
		c.Restart(2)
		c.WaitReady()
		err = waitInSync(t, c.Node(2), 3*time.Second)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "1 replica(s) have not caught up, such as orders/1")
		status, body := probe(c.Node(2))
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.Contains(t, body, "orders/1")
		plan = planStop(t, c.Node(0), "node-1")
		require.False(t, plan.Metadata)
		require.Equal(t, []stele.TopicPartition{{Topic: "orders", Partition: 1}}, plan.Partitions)

		stop := write(t, c.Node(0))
		c.FreeDisk(2)
		require.NoError(t, waitInSync(t, c.Node(2), time.Minute), "under continuous writes")
		require.True(t, planStop(t, c.Node(0), "node-1").Safe())
		stop()

		c.Partition(2)
		time.Sleep(15 * time.Second)
		require.False(t, c.Node(2).Readiness().Ready())
		status, _ = probe(c.Node(2))
		require.Equal(t, http.StatusOK, status, "it stays true")
		c.Stop(2)
		status, _ = probe(c.Node(2))
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.ErrorIs(t, waitInSync(t, c.Node(2), time.Second), stele.ErrClosed)
	})
}

// The next node stops the moment that a wiped one is in sync.
func TestWipedNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t)
		_, err := c.Node(0).CreateTopic(t.Context(), "more", stele.TopicConfig{Partitions: 10})
		require.NoError(t, err)
		defer write(t, c.Node(0))()
		c.Stop(2)
		c.Wipe(2)
		c.Restart(2)
		require.NoError(t, waitInSync(t, c.Node(2), time.Minute))
		c.Stop(1)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		for _, topic := range []string{"orders", "more"} {
			_, err = c.Node(0).Offsets(ctx, topic)
			require.NoError(t, err, "the metadata and every partition have a majority")
		}
	})
}

// A wiped node shares its address with its predecessor, which stays a member while
// partitions without a majority list it. Traffic for the predecessor disturbs nothing.
func TestWipedNodeKeepsLeaders(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var changes atomic.Int64
		c := topictest.Start(t, 3, func(cfg *stele.Config) {
			cfg.NoLeaderRebalance = true
			cfg.Events.LeaderChanged = func(change stele.LeaderChange) {
				if change.Topic != "pairs" {
					changes.Add(1)
				}
			}
		})
		for name, replicas := range map[string]uint32{"orders": 3, "pairs": 2} {
			_, err := c.Node(0).CreateTopic(t.Context(), name, stele.TopicConfig{Partitions: 3, Replicas: replicas})
			require.NoError(t, err)
		}
		c.Stop(2)
		c.Wipe(2)
		c.Restart(2)
		require.NoError(t, waitInSync(t, c.Node(2), time.Minute))
		time.Sleep(5 * time.Second)
		require.Len(t, c.Node(0).Members(), 4)
		changes.Store(0)
		time.Sleep(10 * time.Second)
		require.Zero(t, changes.Load(), "leader changes in an idle cluster")
	})
}

func TestPlanStopOfRelay(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t)
		c.Cut(1, 2)
		time.Sleep(10 * time.Second)
		c.WaitReady()
		plan := planStop(t, c.Node(0), "node-0")
		require.True(t, plan.Metadata, "the others cannot reach each other without it")
		require.Len(t, plan.Partitions, 2)
		require.True(t, planStop(t, c.Node(0), "node-1").Safe())
	})
}

// A topic in its deletion grace period is kept, but must not keep a rollout from going on.
func TestRolloutBesideADeletedTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t)
		require.NoError(t, c.Node(0).DeleteTopic(t.Context(), "orders", stele.WithGrace(time.Hour)))
		c.Stop(2)
		require.Contains(t, planStop(t, c.Node(0), "node-1").String(), "2 partition(s)")
		c.Restart(2)
		require.NoError(t, waitInSync(t, c.Node(2), time.Minute))
		for deadline := time.Now().Add(time.Minute); !planStop(t, c.Node(0), "node-1").Safe(); time.Sleep(time.Second) {
			require.True(t, time.Now().Before(deadline))
		}
	})
}
