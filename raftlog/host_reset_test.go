package raftlog_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// resetFixture is a cluster with one group of self-persisting state machines, and a snapshot for
// the replica that lags.
type resetFixture struct {
	*cluster
	registers []*register
	begin     raftlog.Begin // of a snapshot
	term      raftlog.Term
	state     []string // contents of the snapshot
	lagging   *node
}

// newResetFixture starts a cluster in which one follower misses entries.
func newResetFixture(t *testing.T, seed uint64) *resetFixture {
	r := &resetFixture{cluster: newCluster(t, seed, 3, 1)}
	groups := r.groups
	r.groups = nil // opened here instead
	r.startAll()
	r.groups = groups
	for _, n := range r.nodes {
		r.registers = append(r.registers, &register{t: t})
		require.NoError(t, r.open(n, &raftlog.AppliedState{}))
	}
	for i := range 10 {
		r.mustPropose(1, fmt.Sprint("before ", i))
	}
	r.agree()
	r.lagging = r.nodes[0]
	if r.leader(1) == r.lagging {
		r.lagging = r.nodes[1]
	}
	r.net.isolate(r.lagging.id, true)
	for i := range 20 {
		r.mustPropose(1, fmt.Sprint("missed ", i))
	}
	leader := r.leader(1)
	st, err := leader.groups[1].State(t.Context())
	require.NoError(t, err)
	r.begin = raftlog.Begin{Reset: 7, Index: st.Log.LastIndex, Term: st.Log.LastTerm, NextOffset: st.Log.NextOffset, Conf: st.Conf}
	r.term = st.Hard.Term
	r.state = slices.Clone(r.registers[leader.id-1].upTo(st.Log.LastIndex))
	return r
}

// open opens the replica of n with the state of its register.
func (r *resetFixture) open(n *node, at *raftlog.AppliedState) error {
	o := r.options(n, 1, &ledger{})
	m := r.registers[n.id-1]
	m.last = max(at.Index, 1)
	o.Machine, o.Recover, o.State = m, nil, at
	if at.Index == 0 {
		o.State.Conf = o.Create.Conf
	}
	g, err := n.host.OpenGroup(o)
	if err == nil {
		n.setGroup(1, g)
	}
	return err
}

// openReset opens the lagging replica with the snapshot's state.
func (r *resetFixture) openReset() error {
	m := r.registers[r.lagging.id-1]
	m.present = append([]string(nil), r.state...)
	return r.open(r.lagging, &raftlog.AppliedState{Index: r.begin.Index, Conf: r.begin.Conf})
}

// openEmpty opens the lagging replica with an empty state machine.
func (r *resetFixture) openEmpty() error {
	o := r.options(r.lagging, 1, &ledger{})
	o.Machine, o.Recover, o.State = &register{t: r.t.(*testing.T)}, nil, &raftlog.AppliedState{}
	_, err := r.lagging.host.OpenGroup(o)
	return err
}

// agree waits until all registers are equal.
func (r *resetFixture) agree() {
	r.t.Helper()
	p := r.leader(1).propose(1, "agreed")
	for i := 0; p.Err != nil; i++ { // a replica in a later term unseats the leader
		require.Less(r.t, i, 40, "%v", p.Err)
		virtual.Sleep(tick)
		p = r.leader(1).propose(1, "agreed")
	}
	last := p.Index
	for _, n := range r.nodes {
		for i := 0; n.groups[1].Status().Applied < last; i++ {
			require.Less(r.t, i, 400, "%v does not get there: %+v", n.id, n.groups[1].Status())
			virtual.Sleep(tick)
		}
		require.Equal(r.t, r.registers[0].upTo(last), r.registers[n.id-1].upTo(last), "%v", n.id)
	}
}

func (r *resetFixture) replica() storage.ReplicaState {
	all := r.lagging.host.Replicas()
	require.Len(r.t, all, 1)
	return all[0]
}

// A replica that is reset to a snapshot adopts the sender's term and continues from the
// snapshot.
//
// Property: R24, R12
func TestResetGroup(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newResetFixture(t, 1)
		defer r.stopAll()
		ctx := context.Background()
		id := replicaOf(1, r.lagging.id)
		before := r.replica()
		refused := func(change func(*raftlog.Begin), why string) {
			t.Helper()
			b := r.begin
			change(&b)
			err := r.lagging.host.ResetGroup(ctx, id, b, r.term)
			require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err), "%s: %v", why, err)
			require.ErrorIs(t, r.openEmpty(), raftlog.ErrReplicaOpen, "%s: it is still open", why)
			require.Equal(t, before.Log, r.replica().Log, why)
		}
		refused(func(b *raftlog.Begin) {
			b.Conf.Voters = slices.DeleteFunc(slices.Clone(b.Conf.Voters), func(r raftlog.ReplicaID) bool { return r == id })
		}, "not listed")
		refused(func(b *raftlog.Begin) { b.Reset = 0 }, "no id")
		refused(func(b *raftlog.Begin) { b.Dir = "groups/other" }, "what the journal would refuse ends no node")
		refused(func(b *raftlog.Begin) { b.Index = 3 }, "committed here")
		refused(func(b *raftlog.Begin) { b.Index, b.Term = before.Log.LastIndex, before.Log.LastTerm }, "held")
		require.ErrorIs(t, r.lagging.host.ResetGroup(ctx, 999, r.begin, r.term), raftlog.ErrUnknownReplica)

		require.NoError(t, r.lagging.host.ResetGroup(ctx, id, r.begin, r.term+5))
		st := r.replica()
		require.Equal(t, uint64(7), st.Log.Reset)
		require.Equal(t, r.begin.Index, st.Log.StartIndex)
		require.Equal(t, r.begin.Conf, st.Conf)
		require.Equal(t, storage.HardState{Term: r.term + 5, Commit: r.begin.Index}, st.Hard, "it vouches in no earlier term")
		require.ErrorAs(t, r.openEmpty(), new(*raftlog.StateError), "a state that is gone is not one at its start")
		require.NoError(t, r.openReset())
		r.net.isolate(r.lagging.id, false)
		r.agree()
		for _, how := range []simfs.Survival{simfs.Strict, simfs.Random} {
			r.crash(r.lagging, how)
			r.startBare(r.lagging)
			require.Equal(t, uint64(7), r.replica().Log.Reset)
			require.NoError(t, r.openReset())
			r.agree()
		}
		files, err := r.lagging.disk.List(fmt.Sprintf("/node/%v/groups/1", r.lagging.id))
		require.NoError(t, err)
		require.Equal(t, []string{fmt.Sprintf("%020d.reset", 7)}, files, "the old log is gone")
	})
}

// startBare starts a node without its replicas.
func (r *resetFixture) startBare(n *node) {
	groups := r.groups
	r.groups = nil
	require.NoError(r.t, r.start(n))
	r.groups = groups
}

// After a power loss at any point of a reset, the replica has either the old log or the new
// one.
//
// Property: R22, R24
func TestACrashDuringAReset(t *testing.T) {
	seen := map[bool]bool{}
	for k, done := int64(1), false; !done; k++ {
		bubble(t, func(t *testing.T) {
			r := newResetFixture(t, uint64(k))
			defer r.stopAll()
			r.lagging.disk.SetHook(simfs.CrashAt(r.lagging.disk.Ops() + k))
			err := r.lagging.host.ResetGroup(context.Background(), replicaOf(1, r.lagging.id), r.begin, r.term)
			done = err == nil
			r.crash(r.lagging, simfs.Random)
			r.startBare(r.lagging)
			reset := r.replica().Log.Reset == 7
			seen[reset] = true
			require.True(t, reset || !done, "it was durable")
			if reset {
				require.NoError(t, r.openReset())
			} else {
				m := r.registers[r.lagging.id-1]
				m.present = nil
				require.NoError(t, r.open(r.lagging, &raftlog.AppliedState{}))
			}
			r.net.isolate(r.lagging.id, false)
			r.agree()
		})
	}
	require.Len(t, seen, 2)
}

// Concurrent requests wait for a reset that is being written.
func TestRequestsWaitForReset(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := newResetFixture(t, 3)
		defer r.stopAll()
		ctx := context.Background()
		id := replicaOf(1, r.lagging.id)
		require.NoError(t, r.lagging.host.CloseGroup(ctx, id))
		release := stallSyncs(r.lagging)
		defer release()
		impatient, cancel := withTimeout(time.Second)
		defer cancel()
		err := r.lagging.host.ResetGroup(impatient, id, r.begin, r.term)
		require.Equal(t, raftlog.OutcomeUnknown, raftlog.OutcomeOf(err))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, r.openReset(), raftlog.ErrReplicaOpen)
		aside := make(chan error, 1)
		go func() { aside <- r.lagging.host.SetAside(ctx, id) }()
		virtual.Sleep(tick)
		release()
		require.NoError(t, <-aside)
		require.Equal(t, uint64(7), r.replica().Log.Reset, "first the one, then the other")
		require.ErrorIs(t, r.openReset(), raftlog.ErrSetAside)
		require.ErrorIs(t, r.lagging.host.ResetGroup(ctx, id, r.begin, r.term), raftlog.ErrRefused)
		require.NoError(t, r.lagging.host.Failed())
	})
}

// An empty replica learns the nodes of its peers from their messages.
func TestPeersAreLearnedFromMessages(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.startAll()
		c.leader(1)
		n := c.nodes[2]
		require.NoError(t, n.host.CloseGroup(context.Background(), replicaOf(1, 3)))
		o := c.options(n, 1, &ledger{})
		l := o.Machine.(*ledger)
		o.Peers = nil
		g, err := n.host.OpenGroup(o)
		require.NoError(t, err)
		n.ledgers[1] = l
		n.setGroup(1, g)
		c.mustPropose(1, "x")
		require.Equal(t, []string{"x"}, c.settle(1))
		require.NotEmpty(t, n.host.Stats().MessagesSent)
	})
}
