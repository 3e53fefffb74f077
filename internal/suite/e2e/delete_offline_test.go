//go:build integration

package e2e

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/kv"
)

// An offlineRig is a cluster that loses the nodes of some partitions.
type offlineRig struct {
	*testcluster.Cluster
	via int // a member that stays
}

// runOffline starts a cluster whose replicas move only off members that leave.
func runOffline(t *testing.T, nodes int, test func(*offlineRig)) {
	longtest.SkipSlow(t)
	configure := func(cfg *stele.Config) {
		cfg.NoRebalance = true
		cfg.Tick = 250 * time.Millisecond // minutes pass
	}

	testcluster.Run(t, testcluster.Options{Nodes: nodes, Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(10 * time.Second) // for the cluster version
		test(&offlineRig{Cluster: c})
	})
}

func (r *offlineRig) node() *stele.Node { return r.Node(r.via) }

func (r *offlineRig) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(r.T.Context(), d)
	r.T.Cleanup(cancel)
	return ctx
}

func (r *offlineRig) create(name string, partitions, replicas uint32) {
	_, err := r.node().CreateTopic(r.within(time.Minute), name, stele.TopicConfig{Partitions: partitions, Replicas: replicas})
	require.NoError(r.T, err)
}

// holders returns the members with a topic's first partition, and makes another one r.via.
func (r *offlineRig) holders(name string) (members []int) {
	t, err := r.node().Internals().Meta.Topic(name)
	require.NoError(r.T, err)

	for i := range r.Size() {
		if _, holds := t.Partitions[0].On(r.Node(i).Status().Node); holds {
			members = append(members, i)
		} else {
			r.via = i
		}
	}
	return members
}

func (r *offlineRig) awaitDead(i int) {
	dead := func(m stele.Member) bool { return m.Name == r.Member(i).Name && m.Liveness.Dead }
	r.Eventually(func() bool { return slices.ContainsFunc(r.node().Members(), dead) }, "it is marked dead")
}

func (r *offlineRig) replaceDisk(i int) {
	r.Kill(i)
	r.Wipe(i)
	r.Start(i)
	r.awaitLeader()
}

// awaitLeader waits out an election of the metadata, during which a deletion may fail with the outcome Retry.
func (r *offlineRig) awaitLeader() {
	r.Eventually(func() bool { return r.node().Internals().Meta.Barrier(r.within(time.Minute)) == nil }, "the metadata has a leader")
}

func (r *offlineRig) force(i int) (*stele.Decommission, error) {
	return r.node().Decommission(r.within(time.Minute), r.Member(i).Name, stele.DecommissionOptions{Force: true})
}

// requireWaits deletes the topic "t", which must keep its name.
func (r *offlineRig) requireWaits() {
	r.T.Helper()
	r.awaitLeader()
	require.ErrorIs(r.T, r.node().DeleteTopic(r.within(90*time.Second), "t"), stele.ErrOutcomeUnknown)
}

// awaitNoTraces waits until the cluster has a number of members, and no topic or problem.
func (r *offlineRig) awaitNoTraces(members int) {
	r.T.Helper()
	ordinary := func(t metastore.Topic) bool { return !t.IsSystem() }
	r.EventuallyLong(func() bool { return !slices.ContainsFunc(r.node().Internals().Meta.Topics(), ordinary) }, "the topics are gone")
	r.EventuallyLong(func() bool { return len(r.node().Members()) == members }, "the lost members have left")
	r.EventuallyLong(func() bool {
		all, err := r.node().Problems(r.T.Context())
		return err == nil && len(all) == 0
	}, "the problems end")
}

func TestATopicIsDeletedAfterItsOnlyDiskWasReplaced(t *testing.T) {
	runOffline(t, 3, func(r *offlineRig) {
		r.create("t", 3, 1)
		r.replaceDisk(2)

		require.NoError(r.T, r.node().DeleteTopic(r.within(2*time.Minute), "t"))
		r.awaitNoTraces(3)
		r.create("t", 3, 1)
	})
}

// A node that is cut off acknowledges writes to its only replica, so the deletion must not end.
func TestOnlyForceGivesUpANodeThatIsCutOff(t *testing.T) {
	runOffline(t, 4, func(r *offlineRig) {
		r.create("t", 1, 1)
		cutOff := r.holders("t")[0]
		producer, err := r.Node(cutOff).NewProducer(stele.ProducerConfig{})
		require.NoError(r.T, err)
		write := func() error { return errorOf(producer.Produce(r.within(10*time.Second), "t", stele.Record{})) }
		require.NoError(r.T, write())

		r.Isolate(cutOff)
		r.awaitDead(cutOff)
		_, err = r.force(cutOff)
		require.ErrorAs(r.T, err, new(*stele.BlockedError), "force alone gives up no topic")

		// A decommission without force is no statement that the node is gone.
		unforced, err := r.node().Decommission(r.within(time.Minute), r.Member(cutOff).Name, stele.DecommissionOptions{WhenPossible: true})
		require.NoError(r.T, err)
		r.requireWaits()
		require.NoError(r.T, write())
		require.NoError(r.T, unforced.Cancel(r.within(time.Minute)))

		forced, err := r.force(cutOff)
		require.NoError(r.T, err)
		require.NoError(r.T, forced.Wait(r.within(3*time.Minute)))
		r.awaitNoTraces(3)

		// The node returns, and neither writes to the new topic nor goes on with the old one.
		r.create("t", 1, 1)
		r.Rejoin(cutOff)
		r.Eventually(func() bool { return r.Node(cutOff).Readiness().Code == stele.Removed }, "it learns of its removal")
		require.Error(r.T, write())
		require.Empty(r.T, feature.On(r.T, r.node()).Read("t"))
	})
}

// Two of three replicas are cut off together, and so have a quorum. Only one of them is forced out.
func TestADeletionWaitsForEveryNodeThatWasNotForcedOut(t *testing.T) {
	longtest.Skip(t)
	for _, replicas := range []uint32{2, 3} {
		runOffline(t, 5, func(r *offlineRig) {
			r.create("t", 1, replicas)
			pair := r.holders("t")[:2]
			for _, i := range pair {
				r.Isolate(i)
			}
			r.Net.Heal(r.Member(pair[0]).Addr, r.Member(pair[1]).Addr)
			r.Net.Heal(r.Member(pair[1]).Addr, r.Member(pair[0]).Addr)
			r.requireWaits()

			first, err := r.force(pair[0])
			require.NoError(r.T, err)
			r.requireWaits()
			progress, err := first.Progress()
			require.NoError(r.T, err)
			require.Contains(r.T, progress.String(), "being deleted")

			require.NoError(r.T, errorOf(r.force(pair[1])))
			require.NoError(r.T, r.node().DeleteTopic(r.within(time.Minute), "t"))
			r.awaitNoTraces(3)
		})
	}
}

// The decommission is canceled, so the node returns as a member, with a partition that was never sealed.
func TestAForcedOutNodeReturnsAfterTheDeletion(t *testing.T) {
	runOffline(t, 3, func(r *offlineRig) {
		r.create("t", 3, 1)
		r.create("kept", 3, 1)
		feature.On(r.T, r.node()).Write("kept", 0, feature.Words("a")...)
		r.Kill(2)
		r.awaitDead(2)

		forced, err := r.node().Decommission(r.within(time.Minute), r.Member(2).Name, stele.DecommissionOptions{Force: true, WhenPossible: true})
		require.NoError(r.T, err)
		require.NoError(r.T, r.node().DeleteTopic(r.within(time.Minute), "t"))

		// A deletion with a grace period ends too, and can still be undone once the node is back.
		require.NoError(r.T, r.node().DeleteTopic(r.within(time.Minute), "kept", stele.WithGrace(time.Hour)))
		require.NoError(r.T, forced.Cancel(r.within(time.Minute)))
		r.Start(2)
		r.WaitReady()

		producer, err := r.Node(2).NewProducer(stele.ProducerConfig{})
		require.NoError(r.T, err)
		for partition := range uint32(3) {
			require.ErrorIs(r.T, errorOf(producer.ProduceTo(r.within(time.Minute), "t", partition, stele.Record{})), stele.ErrTopicNotFound)
			require.ErrorIs(r.T, errorOf(producer.ProduceTo(r.within(time.Minute), "kept", partition, stele.Record{})), stele.ErrRefused)
		}

		require.NoError(r.T, errorOf(r.node().UndeleteTopic(r.within(time.Minute), "kept")))
		back := feature.On(r.T, r.Node(2))
		require.Len(r.T, back.Read("kept"), 1)
		for partition := range uint32(3) {
			back.Write("kept", partition, feature.Words("b")...)
		}
	})
}

func TestALostMemberLeavesWhenTheGracePeriodEnds(t *testing.T) {
	longtest.Skip(t)
	runOffline(t, 3, func(r *offlineRig) {
		r.create("t", 3, 1)
		r.replaceDisk(2)

		require.NoError(r.T, r.node().DeleteTopic(r.within(2*time.Minute), "t", stele.WithGrace(2*time.Minute)))
		require.Len(r.T, r.node().Members(), 4)
		r.awaitNoTraces(3)
	})
}

func TestAnOfflineStoreIsDeleted(t *testing.T) {
	runOffline(t, 3, func(r *offlineRig) {
		require.NoError(r.T, errorOf(kv.Open(r.within(time.Minute), r.node(), "keys", kv.Config{Replicas: 1})))
		r.replaceDisk(r.holders("_stele.kv.keys")[0])

		require.NoError(r.T, r.node().DeleteTopic(r.within(2*time.Minute), "_stele.kv.keys"))
		r.awaitNoTraces(3)

		store, err := kv.Open(r.within(time.Minute), r.node(), "keys", kv.Config{})
		require.NoError(r.T, err)
		require.NoError(r.T, errorOf(store.Put(r.within(time.Minute), "key", nil)))
	})
}

func TestAnOfflineChildOrParentIsDeleted(t *testing.T) {
	runOffline(t, 3, func(r *offlineRig) {
		r.create("parent", 3, 1)
		r.create("child", 3, 1)
		require.NoError(r.T, r.node().Attach(r.within(time.Minute), "parent", "child", stele.AttachConfig{}))
		for partition := range uint32(3) {
			feature.On(r.T, r.node()).Write("parent", partition, feature.Words("a")...)
		}
		r.replaceDisk(2)

		require.NoError(r.T, r.node().DeleteTopic(r.within(2*time.Minute), "child"))
		require.NoError(r.T, r.node().DeleteTopic(r.within(time.Minute), "parent"))
		r.awaitNoTraces(3)
	})
}

// A queue keeps its postponed jobs in a hidden topic, which is lost with the node too.
func TestAnOfflineQueueIsDeletedWithItsPostponedJobs(t *testing.T) {
	longtest.Skip(t)
	runOffline(t, 4, func(r *offlineRig) {
		f := feature.On(r.T, r.node())
		owner := f.Create("t", stele.TopicConfig{Partitions: 4, Replicas: 1, Retention: stele.Retention{Bytes: 1 << 40}})
		queue, err := r.node().CreateQueue(f.Ctx, "t", "workers", stele.QueueConfig{DeleteFinished: true})
		require.NoError(r.T, err)
		f.Write("t", 0, feature.Words("a")...)
		jobs, err := queue.Receive(f.Ctx, 1)
		require.NoError(r.T, err)
		require.NoError(r.T, queue.Nack(f.Ctx, 24*time.Hour, jobs...))

		hidden := reserved.HiddenPart(owner.Incarnation)
		r.Eventually(func() bool { return errorOf(r.node().Internals().Meta.Topic(hidden)) == nil }, "the job is postponed")
		lost := r.holders(hidden)[0]
		r.Kill(lost)
		r.requireWaits()

		require.NoError(r.T, errorOf(r.force(lost)))
		r.awaitNoTraces(3)
	})
}
