//go:build integration

package scalebench

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/transport"
)

// The tests in this file grow a single node, mostly with programs that never call WaitInSync. Their times are virtual.

// firstVote is how long such a program runs before its node asks for a vote.
const firstVote = 2 * time.Second

func runSingleNode(t *testing.T, seed uint64, test func(c *testcluster.Cluster)) {
	testcluster.Run(t, testcluster.Options{Nodes: 1, Seed: seed}, func(c *testcluster.Cluster) {
		startSingleNode(c)
		test(c)
	})
}

// join starts a new node, and returns its index.
func join(c *testcluster.Cluster) int {
	i := c.Add()
	c.Start(i)
	return i
}

// joinObserver starts a new node that never votes on the metadata, and returns its index.
func joinObserver(c *testcluster.Cluster) int {
	i := c.Add()
	c.StartWith(i, func(cfg *stele.Config) { cfg.Observer = true })
	return i
}

// voters returns the number of voters of the topic "greetings".
func voters(c *testcluster.Cluster) int { return len(c.Conf(c.Group(0, "greetings", 0)).Voters) }

// moveOf returns the move of the topic "greetings", or nil.
func moveOf(c *testcluster.Cluster) *metastore.Target {
	topics := c.Node(0).Topics()
	i := slices.IndexFunc(topics, func(t stele.Topic) bool { return t.Name == "greetings" })
	return topics[i].Partitions[0].Target
}

// grown reports whether the metadata and every partition have that many voters, as node i knows them.
func grown(c *testcluster.Cluster, i, size int) bool {
	for _, t := range c.Node(i).Topics() {
		for _, p := range t.Partitions {
			if len(p.Replicas) < min(size, 3) {
				return false
			}
		}
	}
	return len(c.Conf(1).Voters) == size
}

// timeToGrow starts new nodes until the cluster has that size, and returns how long it takes to have grown.
func timeToGrow(c *testcluster.Cluster, nodes, size int) time.Duration {
	began := time.Now()
	for range size - nodes {
		join(c)
	}
	require.True(c.T, virtual.Until(time.Minute, 10*time.Millisecond, func() bool { return grown(c, 0, size) }))

	c.T.Logf("grown after %v", time.Since(began))
	return time.Since(began)
}

// problemsOf returns the codes and details of the cluster's problems.
func problemsOf(c *testcluster.Cluster) string {
	problems, err := c.Node(0).Problems(c.T.Context())
	require.NoError(c.T, err)

	var text strings.Builder
	for _, p := range problems {
		fmt.Fprintln(&text, p.Code, p.Detail)
	}
	return text.String()
}

func waitInSync(c *testcluster.Cluster, i int) {
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
	defer cancel()
	require.NoError(c.T, c.Node(i).WaitInSync(ctx))
}

// Property: J10
func TestAServiceGrowsToThreeRightAfterItsFirstVote(t *testing.T) {
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		require.Less(c.T, timeToGrow(c, 1, 3), firstVote+450*time.Millisecond)

		c.Kill(0)
		require.NoError(c.T, writeOn(c, 1))
	})
}

func TestManyPartitionsGrowRightAfterTheFirstVote(t *testing.T) {
	longtest.SkipSlow(t)
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		_, err := c.Node(0).CreateTopic(c.T.Context(), "wide", stele.TopicConfig{Partitions: 299})
		require.NoError(c.T, err)
		require.Less(c.T, timeToGrow(c, 1, 3), firstVote+750*time.Millisecond)
	})
}

// Property: J10
func TestAFourthNodeVotesAfterTwoSeconds(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		require.Less(c.T, timeToGrow(c, 3, 4), firstVote+750*time.Millisecond)
	})
}

// Either joiner dies at each moment of the growth, which includes the joint changes.
//
// Property: J10
func TestAJoinerThatDiesDuringTheGrowthStopsNoPartition(t *testing.T) {
	longtest.SkipSlow(t)
	for step := range 16 {
		lifetime := firstVote + time.Duration(10+10*step)*time.Millisecond
		t.Run(lifetime.String(), func(t *testing.T) {
			runSingleNode(t, uint64(step), func(c *testcluster.Cluster) {
				victim := []int{join(c), join(c)}[step%2]
				c.Sleep(lifetime)
				c.Kill(victim)

				c.Sleep(time.Second)
				require.NoError(c.T, writeOn(c, 0))
				require.NotEqual(c.T, 2, voters(c))

				c.Start(victim)
				c.Eventually(func() bool { return grown(c, 0, 3) }, "three voters")
			})
		})
	}
}

// Property: J10
func TestJoinersThatKeepCrashingGetNoVote(t *testing.T) {
	longtest.SkipSlow(t)
	for _, firstRun := range []time.Duration{300 * time.Millisecond, 1900 * time.Millisecond} {
		t.Run(firstRun.String(), func(t *testing.T) {
			runSingleNode(t, 0, func(c *testcluster.Cluster) {
				c.Sleep(15 * time.Second) // the leader is no longer new

				joiners := []int{c.Add(), c.Add()}
				for _, lifetime := range []time.Duration{firstRun, 1500 * time.Millisecond, 1500 * time.Millisecond} {
					for _, i := range joiners {
						c.Start(i)
					}
					c.Sleep(lifetime)
					for _, i := range joiners {
						c.Kill(i)
					}
				}

				c.Sleep(5 * time.Second)
				require.NoError(c.T, writeOn(c, 0))
			})
		})
	}
}

// Property: J10
func TestAnObserverHasACopyButNoVoteUntilAThirdNodeJoins(t *testing.T) {
	longtest.SkipSlow(t)
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		second := joinObserver(c)
		waitInSync(c, second)
		c.Sleep(3 * time.Minute) // longer than a stuck move lasts

		conf := c.Conf(c.Group(0, "greetings", 0))
		require.Len(c.T, conf.Voters, 1)
		require.Len(c.T, conf.Learners, 1)
		require.Contains(c.T, problemsOf(c), "writes do not wait for it")
		require.NotContains(c.T, problemsOf(c), "move_stuck")

		// The waiting move may never end, so another must be refused instead of retried.
		err := c.Node(0).MoveReplica(c.T.Context(), stele.TopicPartition{Topic: "greetings"}, c.Member(0).Name, c.Member(second).Name)
		require.Equal(c.T, stele.OutcomeRefused, stele.OutcomeOf(err))
		require.ErrorContains(c.T, err, "moves only once a third node has one too")

		c.Kill(second)
		require.NoError(c.T, writeOn(c, 0))

		c.StartWith(second, func(cfg *stele.Config) { cfg.Observer = true })
		waitInSync(c, second)
		waitInSync(c, join(c))
		require.Equal(c.T, 3, voters(c))
		require.True(c.T, slices.Contains(c.Conf(c.Group(0, "greetings", 0)).Voters, conf.Learners[0]), "the copy was kept")
	})
}

func TestATopicThatAsksForTwoReplicasGetsTwoVoters(t *testing.T) {
	longtest.SkipSlow(t)
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		// A transaction creates a system topic, which cannot be resized.
		transactor, err := c.Node(0).NewTransactor(c.T.Context(), stele.TransactorConfig{Name: "t"})
		require.NoError(c.T, err)
		tx := transactor.Begin()
		require.NoError(c.T, tx.Produce(c.T.Context(), "greetings", stele.Record{Value: []byte("committed")}))
		require.NoError(c.T, tx.Commit(c.T.Context()))

		waitInSync(c, joinObserver(c))
		c.Sleep(3 * time.Minute) // new partitions are not listed as problems
		require.Greater(c.T, strings.Count(problemsOf(c), "partitions_under_replicated"), 1)

		_, err = c.Node(0).SetReplicas(c.T.Context(), "greetings", 2)
		require.NoError(c.T, err)
		c.Sleep(5 * time.Second)
		require.Equal(c.T, 2, voters(c))
		require.NotContains(c.T, problemsOf(c), "partitions_under_replicated")
	})
}

// The partitions that are added on two nodes have two voters, and a commit to them needs as many in its coordinator.
func TestACommitReachesAPartitionThatWasAddedOnTwoNodes(t *testing.T) {
	longtest.SkipSlow(t)
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
		defer cancel()
		transactor, err := c.Node(0).NewTransactor(ctx, stele.TransactorConfig{Name: "t"})
		require.NoError(c.T, err)
		commit := func(partition uint32) {
			tx := transactor.Begin()
			require.NoError(c.T, tx.ProduceTo(ctx, "greetings", partition, stele.Record{Value: []byte("committed")}))
			require.NoError(c.T, tx.Commit(ctx))
		}
		commit(0)

		waitInSync(c, joinObserver(c))
		_, err = c.Node(0).AddPartitions(ctx, "greetings", 2)
		require.NoError(c.T, err)
		commit(1)
	})
}

func TestEitherOfTwoNodesCanBeDecommissioned(t *testing.T) {
	longtest.SkipSlow(t)
	for leaver := range 2 {
		runSingleNode(t, 0, func(c *testcluster.Cluster) {
			waitInSync(c, join(c))

			ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
			defer cancel()
			d, err := c.Node(1-leaver).Decommission(ctx, c.Member(leaver).Name, stele.DecommissionOptions{Force: true})
			require.NoError(c.T, err)
			require.NoError(c.T, d.Wait(ctx))

			c.Kill(leaver)
			require.NoError(c.T, writeOn(c, 1-leaver))
			require.Len(c.T, c.ReadAll(ctx, 1-leaver, stele.TopicPartition{Topic: "greetings"}), 2)
		})
	}
}

// noCopies keeps a node from copying the logs of partitions. It still gets the metadata, and so its vote.
type noCopies struct{ transport.Transport }

func (t noCopies) OpenStream(ctx context.Context, to, method string) (transport.Stream, error) {
	if !strings.Contains(method, "meta") {
		return nil, transport.ErrUnreachable
	}
	return t.Transport.OpenStream(ctx, to, method)
}

// The dead mark of a node that restores the quorum is cleared only after its return.
func TestANodeThatRestoresTheQuorumKeepsItsCopy(t *testing.T) {
	longtest.Skip(t)
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		second := join(c)
		require.True(c.T, virtual.Until(10*time.Second, time.Millisecond, func() bool { return moveOf(c) != nil && moveOf(c).Waits }))
		kept := moveOf(c).Add

		third := c.Add()
		c.StartWith(third, func(cfg *stele.Config) { cfg.Transport = noCopies{cfg.Transport} })
		c.Sleep(15 * time.Second)
		require.Len(c.T, moveOf(c).Added(), 2)
		require.Len(c.T, c.Conf(1).Voters, 3)

		c.Kill(second)
		c.Sleep(time.Minute)
		c.Kill(third)
		c.Sleep(16 * time.Minute)
		c.Start(second)
		c.Sleep(time.Minute)
		require.Contains(c.T, moveOf(c).Added(), kept)

		c.Sleep(3 * time.Minute) // until the third node is given up
		require.Contains(c.T, c.Conf(c.Group(0, "greetings", 0)).Voters, kept.Replica)
	})
}

func TestTheCopyWithoutAVoteCanBeRecovered(t *testing.T) {
	longtest.SkipSlow(t)
	runSingleNode(t, 0, func(c *testcluster.Cluster) {
		second := joinObserver(c)
		waitInSync(c, second)
		require.NoError(c.T, writeOn(c, 0))
		c.Sleep(time.Second)

		c.Kill(0)
		c.Close(second)
		c.RecoverAlone(second)
		c.Start(second)
		require.NoError(c.T, writeOn(c, second))
		require.Len(c.T, c.ReadAll(c.T.Context(), second, stele.TopicPartition{Topic: "greetings"}), 3)
	})
}

// A cluster with members of release 0.13.0 stays at version 11, which has no pairs.
func TestAnOlderClusterGrowsOneReplicaAtATime(t *testing.T) {
	longtest.SkipSlow(t)
	older := func(cfg *stele.Config) { cfg.MaxVersion = 11 }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: older}, func(c *testcluster.Cluster) {
		startSingleNode(c)
		timeToGrow(c, 1, 2)
		require.Less(c.T, timeToGrow(c, 2, 3), firstVote+750*time.Millisecond)
	})
}
