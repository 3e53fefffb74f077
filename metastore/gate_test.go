package metastore

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/raftlog"
)

// requireClosed checks that assignment lookups are unavailable.
func (n *fakeNode) requireClosed(t *testing.T) {
	t.Helper()
	synctest.Wait()
	require.False(t, n.store.AppliedCaughtUp())
	require.NotEmpty(t, n.store.CatchingUp())
	_, err := n.store.ListAssignments(n.member.Node)
	require.ErrorIs(t, err, ErrUnavailable)
	require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
	for _, name := range []string{"orders", "nothing"} {
		_, err = n.store.GetAssignment(name, 0)
		require.ErrorIs(t, err, ErrUnavailable, "never 'not found', never 'not yours'")
		require.NotErrorIs(t, err, ErrTopicNotFound)
	}
	_, err = n.store.Topic("nothing")
	require.ErrorIs(t, err, ErrUnavailable)
	_, err = n.store.TopicByIncarnation(inc(99))
	require.ErrorIs(t, err, ErrUnavailable)
}

func (n *fakeNode) requireOpen(t *testing.T) {
	t.Helper()
	<-n.store.CaughtUp()
	require.True(t, n.store.AppliedCaughtUp())
	require.Empty(t, n.store.CatchingUp())
	_, err := n.store.ListAssignments(n.member.Node)
	require.NoError(t, err)
	_, err = n.store.GetAssignment("nothing", 0)
	require.ErrorIs(t, err, ErrTopicNotFound)
}

// advance lets virtual time pass.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// Property: C1, C7
func TestAssignmentsAreUnavailableUntilCaughtUpOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 3)
		c.startAll()
		old := c.nodes[3]
		orders, err := c.nodes[1].store.CreateTopic(t.Context(), TopicSpec{Name: "orders", Config: TopicConfig{Partitions: 3}})
		require.NoError(t, err)
		old.requireOpen(t)
		got, err := old.store.GetAssignment("orders", 2)
		require.NoError(t, err)
		require.Equal(t, orders.Partitions[2], got.Partition)

		// Node 3 restarts 30 entries behind. They delete and recreate the topic.
		fs := old.store.config.FS.(*simfs.FS)
		require.NoError(t, old.store.Close())
		c.append(topicDeleting{orders.Incarnation}, topicDeleted{orders.Incarnation})
		for range 27 {
			c.append(noop{})
		}
		c.append(createTopic{inc(7), "orders", TopicConfig{Partitions: 1}})
		c.elect(0)
		n := c.start(3, fs)
		n.requireClosed(t)
		_, err = n.store.Topic("orders")
		require.NoError(t, err, "stale reads still use the local state")
		n.set(func(n *fakeNode) { n.hold = true })
		c.elect(1)
		for at := n.applied; at < c.last(); at++ {
			n.catchUp(at) // with a leader, check every stage of the replay
			n.requireClosed(t)
		}
		n.catchUp(c.last())
		n.requireOpen(t)
		all, err := n.store.ListAssignments(3)
		require.NoError(t, err)
		require.Len(t, all, 1)
		require.Equal(t, inc(7), all[0].Topic.Incarnation)

		// The gate stays open without a leader, and when the node falls behind again.
		n.set(func(n *fakeNode) { n.hold = true })
		c.elect(0)
		advance(time.Hour)
		n.requireOpen(t)
	})
}

// Property: C2
func TestKnowingALeaderIsNotCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 3)
		n := c.start(2, simfs.New(2))
		n.set(func(n *fakeNode) { n.hold = true })
		c.elect(1) // known from a heartbeat; node 2's reads do not reach it
		for range 50 {
			advance(time.Second)
			n.requireClosed(t)
		}
		require.Greater(t, n.reads, 5, "it keeps retrying")
		n.set(func(n *fakeNode) { n.hold = false })
		n.requireOpen(t)
	})
}

// Property: C3
func TestCatchingUpInBatchesDoesNotOpenEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 3)
		c.startAll()
		fs := c.nodes[2].store.config.FS.(*simfs.FS)
		require.NoError(t, c.nodes[2].store.Close())
		for range 200 {
			c.append(noop{})
		}
		n := c.startHeld(2, fs)
		require.Less(t, n.applied+100, c.last())
		for at := n.applied + 10; at < c.last(); at += 10 {
			n.catchUp(at) // everything that the local raft has received is applied
			advance(time.Second)
			n.requireClosed(t)
		}
		n.catchUp(c.last())
		n.requireOpen(t)
	})
}

// Property: C4
func TestTheGateWaitsForTheStateMachinesOwnIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1)
		n := c.startHeld(1, simfs.New(1))
		c.elect(1) // appends an empty entry; ReadIndex succeeds, but nothing is applied
		n.requireClosed(t)
		require.Contains(t, n.store.CatchingUp(), "applied index 1 is behind read index 2")
		n.set(func(n *fakeNode) { n.hold = false })
		n.requireOpen(t) // the empty entry suffices on an idle cluster
	})
}

func TestTheGateOpensBehindAConfigurationEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1)
		n := c.start(1, simfs.New(1))
		c.entries = append(c.entries, raftlog.Entry{Index: 2, Term: 1, Kind: 2, Conf: &raftlog.ConfState{Voters: []raftlog.ReplicaID{11}}})
		c.elect(1)
		n.requireOpen(t)
	})
}

// Property: C5
func TestANewLeaderPassesABarrierFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 3)
		n := c.start(1, simfs.New(1))
		n.set(func(n *fakeNode) { n.role = raftlog.RoleLeaderStarting })
		c.elect(1)
		for range 20 {
			advance(time.Second)
			n.requireClosed(t)
		}
		n.set(func(n *fakeNode) { n.role = 0 })
		n.requireOpen(t)

		// A follower becomes leader after its ReadIndex succeeded, but before it has applied
		// that index.
		n = c.startHeld(2, simfs.New(2))
		c.elect(1)
		synctest.Wait()
		confirmed := c.last()
		reads := n.reads
		require.Positive(t, reads)
		n.set(func(n *fakeNode) { n.early = false })
		c.elect(2)
		n.catchUp(confirmed)
		n.requireClosed(t)
		n.set(func(n *fakeNode) { n.hold = false })
		n.requireOpen(t)
		require.Greater(t, n.reads, reads, "a round of its own term")
	})
}

func TestCaughtUpDecision(t *testing.T) {
	good := caughtUpFacts{
		Role: raftlog.RoleFollower, Term: 5, Leader: 11,
		Round: true, RoundTerm: 5, RoundIndex: 40, SinceRound: 5 * time.Second, Applied: 40,
	}
	ok, missing := good.caughtUp(5 * time.Second)
	require.True(t, ok)
	require.Empty(t, missing)
	for want, change := range map[string]func(*caughtUpFacts){
		"no leader is known":                  func(f *caughtUpFacts) { f.Leader = 0 },
		"not committed an entry":              func(f *caughtUpFacts) { f.Role = raftlog.RoleLeaderStarting },
		"no linearizable read":                func(f *caughtUpFacts) { f.Round = false },
		"was in term 5, but the current term": func(f *caughtUpFacts) { f.Term = 6 },
		"leader was 5.000000001s ago":         func(f *caughtUpFacts) { f.SinceRound++ },
		"39 is behind read index 40":          func(f *caughtUpFacts) { f.Applied = 39 },
	} {
		f := good
		change(&f)
		ok, missing := f.caughtUp(5 * time.Second)
		require.False(t, ok, want)
		require.Contains(t, missing, want)
	}
	for _, role := range []raftlog.Role{raftlog.RoleLeaderActive, raftlog.RoleObserver} {
		f := good
		f.Role = role
		ok, _ := f.caughtUp(5 * time.Second)
		require.True(t, ok, role)
	}
}

func TestBarrierWaitsForALeaderAndEndsInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 3)
		c.startAll()
		require.NoError(t, c.nodes[2].store.Barrier(t.Context()))
		c.elect(0)
		start := time.Now()
		err := c.nodes[2].store.Barrier(t.Context())
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		require.Equal(t, 5*time.Second, time.Since(start))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = c.nodes[2].store.Barrier(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		done := make(chan error)
		go func() { done <- c.nodes[2].store.Barrier(t.Context()) }()
		advance(time.Second)
		c.elect(3)
		require.NoError(t, <-done)
	})
}
