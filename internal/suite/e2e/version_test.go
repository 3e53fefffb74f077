//go:build integration

package e2e

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/mirror"
)

// versionLimits sets each member's MaxVersion by name, and records their logs at WARN and above.
type versionLimits struct {
	versions map[string]uint64
	logs     map[string]*observer.ObservedLogs
}

func (k *versionLimits) config(cfg *stele.Config) {
	cfg.MaxVersion = k.versions[cfg.Name]
	if k.logs == nil {
		k.logs = map[string]*observer.ObservedLogs{}
	}
	core, logs := observer.New(zapcore.WarnLevel)
	cfg.Logger, k.logs[cfg.Name] = zap.New(core), logs
}

// version returns the cluster version that a member reports.
func version(c *testcluster.Cluster, i int) uint64 {
	at, err := c.Node(i).DescribeCluster(c.T.Context())
	require.NoError(c.T, err)
	return at.Version
}

// notReady returns why a member is still not ready after 30 s.
func notReady(c *testcluster.Cluster, i int) error {
	ctx, cancel := context.WithTimeout(c.T.Context(), 30*time.Second)
	defer cancel()
	err := c.Node(i).WaitReady(ctx)
	require.Error(c.T, err)
	return err
}

// A member limited to the oldest version holds the cluster there. The cluster serves, and a call that needs a
// newer version waits, or fails with that member's name. The version rises when it restarts without the limit.
//
// Property: C9, J15
func TestAMemberHoldsTheVersionBack(t *testing.T) {
	k := &versionLimits{versions: map[string]uint64{"node-2": metastore.OldestVersion}}
	testcluster.Run(t, testcluster.Options{Seed: 51, Config: k.config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 2)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 2, 500*time.Millisecond)
		c.Close(1)
		c.Start(1) // now another one leads, which could raise the version
		c.WaitReady()
		c.Sleep(20 * time.Second)

		for _, i := range []int{0, 2} {
			require.EqualValues(t, metastore.OldestVersion, version(c, i))
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := mirror.Sources(ctx, c.Node(i), "orders")
			cancel()

			var behind *stele.ClusterVersionError
			require.ErrorAs(t, err, &behind)
			require.Equal(t, &stele.ClusterVersionError{Needs: 10, Has: 9, Behind: []string{"node-2"}}, behind)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))
		}

		waiting := make(chan error, 1)
		go func() { waiting <- errOf(mirror.Sources(t.Context(), c.Node(0), "orders")) }()
		load.Stop()
		c.Close(1)
		k.versions = nil
		c.Start(1)
		require.NoError(t, <-waiting)

		c.WaitReady()
		for i := range c.Size() {
			require.EqualValues(t, metastore.NewestVersion, version(c, i))
			l.Verify(i)
		}
	})
}

// Once the version has risen, a node that lacks it can neither join nor reopen its
// directory, which stays unchanged.
//
// Property: C9, J13
func TestAnOlderNodeStaysOut(t *testing.T) {
	longtest.SkipSlow(t)
	k := &versionLimits{versions: map[string]uint64{"node-4": metastore.OldestVersion}}
	testcluster.Run(t, testcluster.Options{Seed: 52, Config: k.config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 2)
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version is raised")
		joiner := c.Add()
		c.Start(joiner)
		require.ErrorContains(t, notReady(c, joiner), "start a newer build, or raise MaxVersion")
		c.Sleep(2 * time.Minute)
		said := func(i int, level zapcore.Level, what string) (n int) {
			for _, e := range k.logs[c.Member(i).Name].All() {
				if e.Level == level && strings.Contains(e.Message, what) {
					n++
				}
			}
			return n
		}
		require.Equal(t, 1, said(joiner, zapcore.ErrorLevel, "the cluster rejected this node"), "the joiner says it once")
		leader := c.MetadataLeader()
		require.Contains(t, []int{2, 3}, said(leader, zapcore.WarnLevel, "older build"), "it goes on to ask; the leader says it once a minute")
		require.Len(t, c.Node(0).Members(), 3)
		c.Close(joiner)

		k.versions["node-3"] = metastore.NewestVersion - 1
		c.Close(2)
		err := c.Open(2)
		var newer *stele.NewerStateError
		require.ErrorAs(t, err, &newer)
		require.ErrorContains(t, err, "raise MaxVersion")
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		k.versions = nil
		for _, i := range []int{2, joiner} {
			c.Start(i)
		}
		c.WaitReady()
		l := c.NewLedger("orders")
		l.Verify(2)
		require.Len(t, c.Node(2).Members(), 4)
	})
}
