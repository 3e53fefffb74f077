//go:build integration

package e2e

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// slowRebuildTakes is how long the copy of a slowRebuild takes.
const slowRebuildTakes = 160 * time.Second

// A slowRebuild is a cluster of three whose last member, which has lost its disk, copies the topic "t".
type slowRebuild struct{ *testcluster.Cluster }

func runSlowRebuild(t *testing.T, test func(c slowRebuild)) {
	longtest.SkipSlow(t)
	const rate = 64 << 10
	options := testcluster.Options{
		NoMetadataHashes: true,
		Config:           func(cfg *stele.Config) { cfg.CopyRate = rate },
	}

	testcluster.Run(t, options, func(cluster *testcluster.Cluster) {
		c := slowRebuild{cluster}
		c.StartAll()
		c.Sleep(10 * time.Second) // for the cluster version

		f := feature.On(c.T, c.Node(0))
		f.Create("t", stele.TopicConfig{})
		value := make([]byte, rate)
		_, _ = rand.Read(value) // never fails
		for range slowRebuildTakes / time.Second {
			f.Write("t", 0, stele.Record{Value: value})
		}

		c.Kill(2)
		c.Wipe(2)
		c.Start(2)
		c.Eventually(func() bool { return c.destination() != 0 }, "the rebuild begins")
		c.Sleep(slowRebuildTakes / 3)
		test(c)
	})
}

// destination returns the node that receives the copy, or 0.
func (c slowRebuild) destination() stele.NodeID {
	top, err := c.Node(0).DescribeTopic(c.T.Context(), "t")
	require.NoError(c.T, err)
	if target := top.Partitions[0].Target; target != nil {
		return target.Add.Node
	}
	return 0
}

// rebuiltWithin checks that a member gets its replica in time.
func (c slowRebuild) rebuiltWithin(limit time.Duration, member int) {
	require.True(c.T, virtual.Until(limit, time.Second, func() bool {
		top, err := c.Node(0).DescribeTopic(c.T.Context(), "t")
		require.NoError(c.T, err)
		_, holds := top.Partitions[0].On(c.Node(member).Status().Node)
		return holds && top.Partitions[0].Target == nil
	}), "the rebuild has not finished")
}

// Property: M3
func TestARebuildOutlastsRebootsOfItsOnlyDestination(t *testing.T) {
	runSlowRebuild(t, func(c slowRebuild) {
		c.Close(2)
		c.Sleep(3 * time.Minute)
		c.Start(2)
		c.Sleep(slowRebuildTakes / 3)

		c.Kill(2)
		c.Sleep(3 * time.Minute)
		c.Start(2)
		c.rebuiltWithin(slowRebuildTakes*2/3, 2)
	})
}

// Property: M3
func TestARebuildTakesASpareNodeWithoutWaiting(t *testing.T) {
	runSlowRebuild(t, func(c slowRebuild) {
		spare := c.Add()
		c.Start(spare)
		c.WaitReady()

		c.Kill(2)
		c.Sleep(160 * time.Second) // the dead mark and two minutes
		require.Equal(c.T, c.Node(spare).Status().Node, c.destination())
		c.rebuiltWithin(slowRebuildTakes+time.Minute, spare)
	})
}

func TestARebuildThatWaitsBlocksNothing(t *testing.T) {
	longtest.Skip(t)
	for name, test := range map[string]func(c slowRebuild){
		"a new node": func(c slowRebuild) {
			spare := c.Add()
			c.Start(spare)
			c.rebuiltWithin(slowRebuildTakes+time.Minute, spare)
		},
		"a decommission of the destination": func(c slowRebuild) {
			_, err := c.Node(0).Decommission(c.T.Context(), "node-3", stele.DecommissionOptions{Force: true, WhenPossible: true})
			require.NoError(c.T, err)
			c.Sleep(10 * time.Second)
			require.Zero(c.T, c.destination())
		},
		"a lower replica count": func(c slowRebuild) {
			_, err := c.Node(0).SetReplicas(c.T.Context(), "t", 2)
			require.NoError(c.T, err)
			c.Sleep(10 * time.Second)
			require.Zero(c.T, c.destination())
		},
		"a deletion": func(c slowRebuild) {
			f := feature.On(c.T, c.Node(0))
			require.NoError(c.T, c.Node(0).DeleteTopic(f.Within(30*time.Second), "t"))
		},
		"a destination that never returns": func(c slowRebuild) {
			c.Sleep(13 * time.Minute)
			require.Zero(c.T, c.destination())
		},
	} {
		t.Run(name, func(t *testing.T) {
			runSlowRebuild(t, func(c slowRebuild) {
				c.Kill(2)
				c.Sleep(3 * time.Minute)

				top, err := c.Node(0).DescribeTopic(c.T.Context(), "t")
				require.NoError(c.T, err)
				require.NotNil(c.T, top.Partitions[0].Target)
				require.True(c.T, top.Partitions[0].Target.Stuck, "a stuck move holds no slot")
				test(c)
			})
		})
	}
}
