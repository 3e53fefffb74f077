//go:build integration

package clustertest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func waitToStop(t *testing.T, n *stele.Node, d time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return n.WaitToStop(ctx)
}

// terminate does what nodes do on SIGTERM, and sends the number of each once it has closed.
func terminate(t *testing.T, c *topictest.Cluster, nodes ...int) <-chan int {
	closed := make(chan int, len(nodes))
	for _, i := range nodes {
		go func(n *stele.Node) {
			assert.NoError(t, waitToStop(t, n, time.Minute))
			assert.NoError(t, n.Close(t.Context()))
			closed <- i
		}(c.Node(i))
	}
	return closed
}

func TestWaitToStopWhileAnotherNodeIsDown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t)
		for name, replicas := range map[string]uint32{"single": 1, "double": 2} {
			_, err := c.Node(0).CreateTopic(t.Context(), name, stele.TopicConfig{Partitions: 3, Replicas: replicas})
			require.NoError(t, err)
		}
		c.Kill(0)
		err := waitToStop(t, c.Node(2), 20*time.Second)
		require.ErrorIs(t, err, stele.ErrRetry)
		require.ErrorContains(t, err, "stopping node-2 would leave the metadata and 2 partition(s) (orders/0, orders/1)")

		closed := terminate(t, c, 2)
		time.Sleep(5 * time.Second)
		require.Empty(t, closed)
		c.Restart(0)
		stop := write(t, c.Node(1))
		<-closed
		stop()
	})
}

func TestNodesThatStopTogetherTakeTurns(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t)
		closed := terminate(t, c, 1, 2)
		first := <-closed
		time.Sleep(20 * time.Second)
		require.Empty(t, closed)
		c.Restart(first)
		<-closed
	})
}

func TestPlanStopCountsALeavingNodeAsDown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t)
		require.NoError(t, waitToStop(t, c.Node(2), time.Second))
		require.False(t, planStop(t, c.Node(0), "node-1").Safe())
	})
}

func TestDeletingTheClusterDoesNotHang(t *testing.T) {
	for name, tc := range map[string]struct {
		down, running []int
		gap           time.Duration
	}{
		"at once":         {nil, []int{0, 1, 2}, 0},
		"one by one":      {nil, []int{0, 1, 2}, 2 * time.Second},
		"one is down":     {[]int{0}, []int{1, 2}, 0},
		"a majority down": {[]int{0, 1}, []int{2}, 0},
	} {
		virtual.Test(t, func(t *testing.T) {
			c := start(t)
			for _, i := range tc.down {
				c.Kill(i)
			}
			var all []<-chan int
			for _, i := range tc.running {
				time.Sleep(tc.gap)
				all = append(all, terminate(t, c, i))
			}
			began := time.Now()
			for _, closed := range all {
				<-closed
			}
			t.Log(name, time.Since(began))
			require.Less(t, time.Since(began), 25*time.Second, name)
		})
	}
}
