//go:build integration

package e2e

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// Of three nodes, one is lost and one has stopped with corrupt metadata. The recovery uses the
// third node's metadata, and the stopped node rejoins with its records.
//
// Property: R33, X5
func TestARecoveryDoesNotGoOnFromDamagedMetadata(t *testing.T) {
	const bad, lost = 1, 2
	config := func(cfg *stele.Config) { cfg.MetadataCheckInterval = 10 * time.Second }
	testcluster.Run(t, testcluster.Options{Nodes: 3, Seed: 7, Config: config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version is raised")
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
		defer cancel()
		buried := created(c, "buried")
		mustCreate(c, 0, "orders", 1)
		want := []string{produceTo(c, 0, "orders", 0, 1)}
		c.Sleep(5 * time.Second)
		c.Close(bad)
		c.Damaged(bad)
		markDeleted(t, c.Member(bad).FS, buried.Incarnation, "buried")
		c.Start(bad)
		c.EventuallyLong(func() bool { return c.Node(bad).Readiness().Code == stele.Failed }, "it has stopped")
		require.ErrorIs(t, c.Node(bad).WaitReady(ctx), metastore.ErrStateDiverged)
		c.PowerLossAll()

		own, err := stele.SurveyDir(c.Config(bad))
		require.NoError(t, err)
		require.True(t, own.Damaged)
		_, err = stele.PlanRecovery(own)
		var refused *stele.RecoveryError
		require.ErrorAs(t, err, &refused)
		require.Equal(t, stele.RefusedNothing, refused.Code)
		require.Contains(t, refused.Reason, "add the survey of one that does")

		plan := recoverFrom(c, 0, bad)
		text, err := json.Marshal(plan)
		require.NoError(t, err)
		require.Len(t, plan.LeftBehind, 1)
		for _, n := range plan.Nodes {
			require.Equal(t, n.Name == c.Member(0).Name, n.GoesOn, "%s", text)
		}
		c.Start(0)
		c.Start(bad)
		c.WaitReadyBut(lost)
		want = append(want, produceTo(c, bad, "orders", 0, 2))
		for _, i := range []int{0, bad} {
			require.Equal(t, want, readAll(c, i, "orders", 0))
			_, err := c.Node(i).DescribeTopic(ctx, "buried")
			require.NoError(t, err)
		}
	})
}

// The recovered metadata lacks a topic. Another survivor has its records, only in its journal
// after a power loss. All of them end up in quarantine.
//
// Property: R33, X1, S1
func TestATopicThatARecoveryLosesIsWholeInQuarantine(t *testing.T) {
	const stale, bad = 4, 1
	config := func(cfg *stele.Config) { cfg.MetadataCheckInterval = 10 * time.Second }
	testcluster.Run(t, testcluster.Options{Nodes: 5, Seed: 8, Config: config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Eventually(func() bool { return version(c, stale) == metastore.NewestVersion }, "the version is raised")
		buried := created(c, "buried")
		c.Close(stale)
		late, err := c.Node(0).CreateTopic(t.Context(), "late", stele.TopicConfig{Partitions: 2, Replicas: 5})
		require.NoError(t, err)
		c.Sleep(time.Second)
		c.Close(bad) // what is to be damaged is on its disk
		c.Start(bad)
		c.WaitReady()
		produceMany(c, "late", 40)
		c.Sleep(5 * time.Second)
		c.Kill(bad)
		c.Damaged(bad)
		markDeleted(t, c.Member(bad).FS, buried.Incarnation, "buried")
		c.Start(bad)
		c.EventuallyLong(func() bool { return c.Node(bad).Readiness().Code == stele.Failed }, "it has stopped")
		c.PowerLossAll()

		recoverFrom(c, stale, bad)
		c.Start(stale)
		c.Start(bad)
		c.WaitReady()
		restore := stele.RestoreConfig{Topic: "back", Config: stele.TopicConfig{Partitions: 2, Replicas: 1}}
		restore.Dirs = []string{awaitQuarantine(c, bad, late).Dir}
		done, err := c.Node(bad).RestoreQuarantined(t.Context(), restore)
		require.NoError(t, err)
		require.EqualValues(t, 40, done.Records)
	})
}
