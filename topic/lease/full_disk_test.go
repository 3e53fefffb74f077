package lease_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/topictest"
)

func TestLeasesEndOnAFullDisk(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		member := open(t, c.Node(0))
		client := open(t, c.Connect())
		acquire := func(s *lease.Set, name string, ttl time.Duration) *lease.Lease {
			l, err := s.Acquire(t.Context(), name, lease.Options{TTL: ttl})
			require.NoError(t, err)
			return l
		}
		first := acquire(member.Set, "first", time.Hour)
		second := acquire(client.Set, "second", time.Hour)
		acquire(member.Set, "broken", time.Hour)
		acquire(member.Set, "expiring", 30*time.Second)
		c.FillDisk(0)

		require.NoError(t, first.Release(member.ctx))
		require.NoError(t, second.Release(client.ctx))
		_, err := client.Break(client.ctx, "broken", lease.BreakOptions{Force: true})
		require.NoError(t, err)

		time.Sleep(40 * time.Second)
		for _, name := range []string{"first", "second", "broken", "expiring"} {
			_, err := member.Holder(member.ctx, name)
			require.ErrorIs(t, err, lease.ErrNotHeld, name)
		}

		_, err = member.TryAcquire(member.ctx, "new", lease.Options{})
		require.ErrorAs(t, err, new(*stele.DiskFullError))
	})
}
