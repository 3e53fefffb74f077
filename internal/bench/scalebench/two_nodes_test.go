//go:build integration

package scalebench

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
)

// The tests in this file grow a single node, and end with two nodes that have its data.

// requireNoWriteOnOneDisk stops the second node during writes, and then destroys the first node. The second
// must have every record that was acknowledged.
func requireNoWriteOnOneDisk(c *testcluster.Cluster, second int) {
	producer, err := c.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(c.T, err)
	produce := func() error {
		ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
		defer cancel()
		_, err := producer.Produce(ctx, "greetings", stele.Record{Value: []byte("hello")})
		return err
	}

	require.NoError(c.T, produce())
	c.Close(second)
	require.Error(c.T, produce(), "only one disk has this record")

	c.Kill(0)
	c.RecoverAlone(second)
	c.Start(second)
	require.NoError(c.T, writeOn(c, second))
	require.Len(c.T, c.ReadAll(c.T.Context(), second, stele.TopicPartition{Topic: "greetings"}), 3)
}

// Property: J10
func TestTwoNodesAcknowledgeNoWriteOnOneDisk(t *testing.T) {
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		second := join(c)
		waitInSync(c, second)
		requireNoWriteOnOneDisk(c, second)
	})
}

// Property: J10
func TestASecondNodeThatDiesBeforeItsVoteStopsNothing(t *testing.T) {
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		second := join(c)
		c.Sleep(5 * time.Second) // a new leader promotes no single node for 12 s
		require.Len(c.T, c.Conf(c.Group(0, "greetings", 0)).Learners, 1)

		c.Kill(second)
		c.Sleep(5 * time.Second)
		require.NoError(c.T, writeOn(c, 0))
	})
}

func TestTheSuccessorOfASecondNodeVotes(t *testing.T) {
	longtest.SkipSlow(t)
	for name, joinsFirst := range map[string]bool{"it joins first": true, "it joins afterwards": false} {
		t.Run(name, func(t *testing.T) {
			runSingleNode(t, 0, func(c *testcluster.Cluster) {
				second := join(c)
				waitInSync(c, second)

				successor := c.Add()
				if joinsFirst {
					c.Start(successor)
					waitInSync(c, successor)
				}

				ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
				defer cancel()
				d, err := c.Node(0).Decommission(ctx, c.Member(second).Name, stele.DecommissionOptions{Force: true})
				require.NoError(c.T, err)
				require.NoError(c.T, d.Wait(ctx))
				c.Kill(second)

				if !joinsFirst {
					c.Start(successor)
					waitInSync(c, successor)
				}
				requireNoWriteOnOneDisk(c, successor)
			})
		})
	}
}

// Release 0.14.0 leaves two nodes with two voters on the metadata, and with moves that wait.
func TestTwoNodesThatStartWithAWaitingMoveFinishIt(t *testing.T) {
	longtest.SkipSlow(t)
	older := func(cfg *stele.Config) { cfg.MaxVersion = 12 }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: older}, func(c *testcluster.Cluster) {
		startSingleNode(c)
		second := join(c)
		require.True(c.T, virtual.Until(time.Minute, time.Millisecond, func() bool { return len(c.Conf(1).Voters) == 2 }))
		require.True(c.T, moveOf(c) != nil && moveOf(c).Waits)
		c.Kill(0)
		c.Kill(second)

		c.StartAll()
		c.Sleep(5 * time.Second)
		require.Nil(c.T, moveOf(c))
		requireNoWriteOnOneDisk(c, second)
	})
}

// The other joiner keeps its replica, which is the only copy besides that of the first node.
func TestAJoinerVotesIfTheOtherGetsNoCopy(t *testing.T) {
	longtest.SkipSlow(t)
	for name, dies := range map[string]bool{"the other dies": true, "the other looks healthy": false} {
		t.Run(name, func(t *testing.T) {
			runSingleNode(t, 0, func(c *testcluster.Cluster) {
				second := join(c)
				third := c.Add()
				c.StartWith(third, func(cfg *stele.Config) { cfg.Transport = noCopies{cfg.Transport} })
				c.Sleep(3 * time.Second)

				added := moveOf(c).Added()
				require.Len(c.T, added, 2)
				kept := added[slices.IndexFunc(added, func(a metastore.Assignment) bool { return a.Node == c.Node(second).Status().Node })]
				if dies {
					c.Kill(third)
				}

				// The other joiner may only be restarting.
				c.Sleep(time.Minute)
				require.Equal(c.T, 1, voters(c))

				ctx, cancel := context.WithTimeout(c.T.Context(), 2*time.Minute)
				defer cancel()
				require.NoError(c.T, c.Node(second).WaitInSync(ctx))
				require.Contains(c.T, c.Conf(c.Group(0, "greetings", 0)).Voters, kept.Replica)
			})
		})
	}
}

func TestASecondNodeVotesIfAThirdHasNoRoom(t *testing.T) {
	longtest.SkipSlow(t)
	reserve := func(cfg *stele.Config) { cfg.DiskReserve = 1 << 20 }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: reserve}, func(c *testcluster.Cluster) {
		startSingleNode(c)
		producer, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(c.T, err)
		for range 32 {
			_, err = producer.Produce(c.T.Context(), "greetings", stele.Record{Value: make([]byte, 512<<10)})
			require.NoError(c.T, err)
		}
		c.Sleep(time.Minute) // the planner knows the size

		cramped := c.Add()
		c.Member(cramped).FS.SetSize(12 << 20)
		c.Start(cramped)
		waitInSync(c, cramped)

		waitInSync(c, join(c))
		require.Equal(c.T, 2, voters(c))
	})
}
