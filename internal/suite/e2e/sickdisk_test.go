//go:build integration

package e2e

import (
	"context"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// A follower that has space for only a part of its backlog is not sent the rest.
//
// Property: S6
func TestAFullFollowerIsSpared(t *testing.T) {
	longtest.Skip(t)
	const partitions, backlog, reserve, free, follower = 12, 24 << 20, 4 << 20, 3 << 19, 2
	for _, size := range []int{64 << 10, 1_000_000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			var network transport.Transport // of the follower, which starts last
			config := func(cfg *stele.Config) {
				defaultJournal(cfg)
				cfg.DiskReserve, network = reserve, cfg.Transport
			}
			received := func() (bytes int) {
				for _, class := range network.Stats().Classes {
					bytes += int(class.BytesReceived)
				}
				return bytes
			}
			testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
				t := c.T
				c.StartAll()
				c.MustCreate(0, "orders", partitions)
				c.Sleep(10 * time.Second)
				c.Isolate(follower)
				p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
				require.NoError(t, err)
				for i := range backlog / size {
					_, err := p.ProduceTo(t.Context(), "orders", uint32(i%partitions), stele.Record{Value: make([]byte, size)})
					require.NoError(t, err)
				}
				c.Fill(follower, free)
				c.Sleep(2 * time.Second)

				before := received()
				c.Rejoin(follower)
				c.Sleep(10 * time.Second)
				t.Logf("%d KiB in 10 s", (received()-before)>>10)
				// Each of the two other nodes may send what the follower has space for.
				require.Less(t, received()-before, 2*(free+reserve/2))
				require.Greater(t, received()-before, free/4, "the space is used")

				c.Member(follower).FS.SetSize(0)
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				require.NoError(t, c.Node(follower).WaitInSync(ctx))
			})
		})
	}
}

// Whichever write to its disk fails a node that joins, its callers are sent to another node.
func TestANodeThatFailsWhileItJoinsAnswersRetry(t *testing.T) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		i, failures := c.Add(), 0
		for n := int64(1); ; n += longtest.Pick[int64](3, 1) {
			var at atomic.Int64 // the operation that fails, once Open has returned
			c.Member(i).FS.SetHook(func(op simfs.Op) error {
				if op.Seq != 0 && op.Seq == at.Load() {
					return syscall.EIO
				}
				return nil
			})
			c.Start(i)
			at.Store(c.Member(i).FS.Ops() + n)
			c.Sleep(5 * time.Second)
			node := c.Node(i)
			if node.AppliedCaughtUp() && c.Member(i).FS.Ops() < at.Load() {
				break
			}
			if node.Readiness().Code == stele.Failed {
				failures++
				_, err := node.CreateTopic(t.Context(), "orders", stele.TopicConfig{})
				require.ErrorIs(t, err, syscall.EIO, "operation %d", n)
				require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err), "operation %d: %v", n, err)
			}
			c.Kill(i)
			c.Wipe(i)
		}
		t.Logf("%d failures", failures)
		require.NotZero(t, failures)
	})
}
