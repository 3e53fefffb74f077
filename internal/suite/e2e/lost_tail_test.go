//go:build integration

package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

var firstOrders = stele.TopicPartition{Topic: "orders"}

// produceLabeled writes n records to firstOrders through member i, ten at a
// time, and returns their values.
func produceLabeled(c *testcluster.Cluster, i int, label string, n int) (values []string) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
	defer cancel()
	p, err := c.Node(i).NewProducer(stele.ProducerConfig{})
	require.NoError(c.T, err)
	for len(values) < n {
		records := make([]stele.Record, 10)
		for k := range records {
			records[k].Value = fmt.Append(nil, label, len(values))
			values = append(values, string(records[k].Value))
		}
		_, err := p.ProduceTo(ctx, "orders", 0, records...)
		require.NoError(c.T, err)
	}
	require.NoError(c.T, p.Close(ctx))
	return values
}

// A node that lost its journal tail must not form a majority with one that lags.
func TestLostJournalTailDoesNotVote(t *testing.T) {
	for name, crash := range map[string]simfs.Survival{"kill": simfs.Kill, "power loss": simfs.Strict} {
		t.Run(name, func(t *testing.T) {
			opts := testcluster.Options{Seed: 1, Config: func(cfg *stele.Config) { cfg.JournalBytes = 2 << 20 }}
			testcluster.Run(t, opts, func(c *testcluster.Cluster) {
				const intact, lagging, damaged = 0, 1, 2
				t := c.T
				c.StartAll()
				mustCreate(c, intact, "orders", 1)
				want := produceLabeled(c, intact, "early", 100)
				c.Close(lagging)
				want = append(want, produceLabeled(c, intact, "late", 900)...)
				c.Sleep(2 * time.Second)
				c.Kill(intact)
				c.Kill(damaged)
				fs := c.Member(damaged).FS.Image(crash)
				c.Member(damaged).FS = fs
				file, rounds := testcluster.NewestJournal(t, fs)
				require.NoError(t, fs.Truncate(file.Path, rounds[len(rounds)/2]))

				c.Start(lagging)
				err := c.Open(damaged)
				require.ErrorAs(t, err, new(*stele.DamageError))
				require.ErrorIs(t, err, stele.ErrRefused)
				c.Start(intact)
				c.WaitReady()
				require.Equal(t, want, c.ReadAll(t.Context(), lagging, firstOrders))
			})
		})
	}
}
