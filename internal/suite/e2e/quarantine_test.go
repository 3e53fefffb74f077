//go:build integration

package e2e

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// After a forced recovery, a deleted topic and an unknown one are both kept in quarantine. An
// operator lists and reads them, and restores the deleted one as a new topic. It can be reclaimed
// only after EndHold, and the unknown one never.
//
// Property: X1, X2, R33
func TestAPersonDecidesAboutTheQuarantine(t *testing.T) {
	s := newReclaimLog()
	var mu sync.Mutex
	var seen []stele.Quarantined
	var restored []stele.Restored
	config := func(cfg *stele.Config) {
		s.config(cfg)
		cfg.SweepInterval = 24 * time.Hour
		cfg.Events.Quarantined = func(q stele.Quarantined) {
			mu.Lock()
			defer mu.Unlock()
			seen = append(seen, q)
		}
		cfg.Events.Restored = func(r stele.Restored) {
			mu.Lock()
			defer mu.Unlock()
			restored = append(restored, r)
		}
	}
	testcluster.Run(t, testcluster.Options{Seed: 151, Config: config}, func(c *testcluster.Cluster) {
		t := c.T
		ctx := t.Context()
		c.StartAll()
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version")
		made := created(c, "orders")
		produceMany(c, "orders", 40)
		c.Sleep(5 * time.Second)
		c.PowerLossAll()
		recoverFrom(c, 2)
		c.Start(2)
		c.WaitReady()
		n, name := c.Node(2), c.Member(2).Name
		var want [2][]string
		for p := range want {
			want[p] = c.ReadAll(ctx, 2, stele.TopicPartition{Topic: "orders", Partition: uint32(p)})
			require.NotEmpty(t, want[p])
		}
		require.NoError(t, n.DeleteTopic(ctx, "orders"))
		require.NoError(t, c.Member(2).FS.MkdirAll(testcluster.Dir+"/quarantine/lost@"+fmt.Sprintf("%032x", 77)+"~1/0.9", 0o755))

		own := "quarantine/orders@" + made.Incarnation.String() + "~1"
		list := func() map[string]stele.Quarantined {
			all, err := n.Quarantine(ctx)
			require.NoError(t, err)
			by := map[string]stele.Quarantined{}
			for _, q := range all {
				by[q.Dir] = q
			}
			return by
		}
		c.Eventually(func() bool { return list()[own].Kept != nil }, "held")
		q := list()[own]
		require.Equal(t, stele.FateDeleted, q.Fate)
		require.EqualValues(t, "deleted", q.Reason.Kind)
		require.False(t, q.Reason.At.IsZero())
		require.Len(t, q.Logs, 2)
		var held *stele.ConfirmError
		require.ErrorAs(t, q.Kept, &held)
		require.Equal(t, stele.ConfirmHeld, held.Reason)
		unknown := "quarantine/lost@" + fmt.Sprintf("%032x", 77) + "~1"
		require.Equal(t, stele.FateUnknown, list()[unknown].Fate)

		for p := range want {
			r, err := n.ReadQuarantined(ctx, stele.QuarantineSource{Dir: own, Partition: uint32(p)})
			require.NoError(t, err)
			var got []string
			for record, err := range r.Records(ctx) {
				require.NoError(t, err)
				got = append(got, string(record.Value))
			}
			r.Close()
			require.Equal(t, want[p], got)
		}
		var refused *stele.ReclaimError
		_, err := n.ReclaimQuarantined(ctx, own)
		require.ErrorAs(t, err, &refused)
		require.Equal(t, stele.ReclaimUnconfirmed, refused.Reason)
		require.ErrorAs(t, err, &held)
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))

		restore := stele.RestoreConfig{Dirs: []string{own}, Topic: "orders"}
		_, err = n.RestoreQuarantined(ctx, restore)
		var uncounted *stele.RestoreError
		require.ErrorAs(t, err, &uncounted, "other nodes may have had more partitions")
		require.Equal(t, stele.RestoreUncounted, uncounted.Reason)
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		restore.Config.Partitions = 2
		done, err := n.RestoreQuarantined(ctx, restore)
		require.NoError(t, err)
		require.Equal(t, made.Incarnation, done.Incarnation)
		require.NotEqual(t, made.Incarnation, done.Topic.Incarnation)
		for p := range want {
			require.Equal(t, want[p], c.ReadAll(ctx, 2, stele.TopicPartition{Topic: "orders", Partition: uint32(p)}))
		}
		require.NoError(t, n.EndHold(ctx, 1))
		c.Eventually(func() bool {
			_, err := n.ReclaimQuarantined(ctx, own)
			return err == nil || stele.OutcomeOf(err) == stele.OutcomeRefused // the sweeper was first
		}, "reclaimed")
		require.NotContains(t, list(), own)
		_, err = n.ReclaimQuarantined(ctx, unknown)
		require.ErrorAs(t, err, &refused)
		require.Equal(t, stele.ReclaimUnknown, refused.Reason)
		require.Contains(t, list(), unknown)
		c.Eventually(func() bool { return s.reclaimed(name) > 0 }, "told")
		require.Positive(t, gathered(t, s.registry, "stele_restored_records_total"))
		c.Eventually(func() bool { mu.Lock(); defer mu.Unlock(); return len(restored) == 1 && len(seen) >= 1 }, "told")
	})
}

// A node misses the deletion and re-creation of a topic.
func TestQuarantineAfterMissedDelete(t *testing.T) {
	longtest.SkipSlow(t)
	for _, grace := range []time.Duration{0, 2 * time.Minute} {
		t.Run(grace.String(), func(t *testing.T) {
			reported := make(chan stele.Quarantined, 8)
			testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
				t, ctx := c.T, c.T.Context()
				c.StartAll()
				mustCreate(c, 0, "orders", 1)
				old := c.Node(0).Topics()[0].Incarnation
				p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
				require.NoError(t, err)
				_, err = p.Produce(ctx, "orders", stele.Record{Value: []byte("a")}, stele.Record{Value: []byte("b")})
				require.NoError(t, err)
				c.Sleep(5 * time.Second)
				c.PowerLoss(2)
				c.Sleep(5 * time.Second)
				require.NoError(t, c.Node(0).DeleteTopic(ctx, "orders"))
				mustCreate(c, 0, "orders", 1)

				start := func() {
					c.StartWith(2, func(cfg *stele.Config) {
						cfg.QuarantineGrace = grace
						cfg.Events.Quarantined = func(q stele.Quarantined) { reported <- q }
					})
					require.False(t, c.Node(2).AppliedCaughtUp())
					c.WaitReady()
					require.True(t, c.Node(2).AppliedCaughtUp())
				}
				list := func() []stele.Quarantined {
					all, err := c.Node(2).Quarantine(ctx)
					require.NoError(t, err)
					return all
				}
				start()
				c.Sleep(5 * time.Second)
				require.Len(t, reported, 1)
				q := <-reported
				require.Equal(t, old, q.Incarnation)
				require.Equal(t, stele.FateDeleted, q.Fate)
				if grace > 0 {
					c.Close(2)
					start()
					c.Sleep(time.Until(q.Reason.At.Add(grace - 10*time.Second)))
					require.Len(t, list(), 1, "the grace period outlasts a restart")
					require.ErrorContains(t, list()[0].Kept, "QuarantineGrace")
					_, err := c.Node(2).RestoreQuarantined(ctx, stele.RestoreConfig{Dirs: []string{q.Dir}, Topic: "saved", Config: stele.TopicConfig{Partitions: 1}})
					require.NoError(t, err)
					require.Equal(t, []string{"a", "b"}, c.ReadAll(ctx, 2, stele.TopicPartition{Topic: "saved"}))
					c.Sleep(15 * time.Second)
				}
				require.Empty(t, list())
			})
		})
	}
}
