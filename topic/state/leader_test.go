package state_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/state"
)

func (f fixture) lead(r *state.Replica[int], token uint64) *state.Leader[int] {
	f.Helper()
	l, err := r.Lead(f.ctx, token)
	require.NoError(f, err)
	return l
}

func (f fixture) requireDeposed(l *state.Leader[int]) {
	f.Helper()
	_, err := l.Propose(f.ctx, []byte("stale"))
	require.ErrorIs(f, err, state.ErrDeposed)
	require.Equal(f, stele.OutcomeRefused, stele.OutcomeOf(err))
	require.NotErrorAs(f, err, new(*state.RejectedError))
	require.ErrorIs(f, l.Read(f.ctx, func() { f.Error("a deposed leader has read") }), state.ErrDeposed)
}

// trimAll trims all entries that the log has now.
func (f fixture) trimAll(r *state.Replica[int]) {
	f.Helper()
	f.Until("the log is trimmed", func() bool {
		before := f.start(0, r.Topic(), 0)
		require.NoError(f, r.Snapshot(f.ctx))
		require.NoError(f, r.Snapshot(f.ctx))
		return f.start(0, r.Topic(), 0) > before
	})
}

// items returns what a new copy on a node has.
func (f fixture) items(node int) []string {
	f.Helper()
	var l list
	r := f.open(node, &l, state.Config{})
	defer r.Close(f.ctx)
	return f.read(r, &l).Items
}

func TestOnlyTheLatestLeaderIsObeyed(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		slow := &list{before: func(string) error { time.Sleep(time.Second); return nil }}
		a := f.open(0, new(list), state.Config{})
		b := f.open(0, slow, state.Config{})
		first := f.lead(a, 5)
		f.OK(first.Propose(f.ctx, []byte("first")))

		second := f.lead(b, 7)
		require.Equal(f, []string{"first"}, slow.Items, "a leader starts with everything earlier applied")
		f.requireDeposed(first)

		_, err := a.Lead(f.ctx, 6)
		require.Equal(f, &state.DeposedError{Token: 6, Current: 7}, err, "a late candidate")
		require.NoError(f, second.Read(f.ctx, nil))
		require.ErrorAs(f, errOf(second.Propose(f.ctx, []byte("reject"))), new(*state.RejectedError))

		third := f.lead(a, 7)
		f.requireDeposed(second)
		f.OK(b.Propose(f.ctx, []byte("unfenced")))
		length, err := third.Propose(f.ctx, []byte("third"))
		require.NoError(f, err)
		require.Equal(f, 3, length)
		require.Equal(f, []string{"first", "unfenced", "third"}, f.items(0))
		require.Equal(f, f.items(0), f.read(b, slow).Items)
	})
}

func TestADelayedCommandOfALostLeaseIsRefused(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		elect := func(node *stele.Node) *state.Leader[int] {
			r, err := state.Open(f.ctx, node, "list", new(list), state.Config{})
			require.NoError(f, err)
			leases, err := lease.Open(f.ctx, node, "locks", lease.Config{})
			require.NoError(f, err)
			held, err := leases.Acquire(f.ctx, "leader", lease.Options{TTL: 2 * time.Second})
			require.NoError(f, err)
			return f.lead(r, uint64(held.Token()))
		}
		client := f.Connect()
		old := elect(client)
		f.OK(old.Propose(f.ctx, []byte("old")))

		f.CutClient(client)
		delayed := make(chan error, 1)
		go func() { delayed <- errOf(old.Propose(f.ctx, []byte("delayed"))) }()
		f.OK(elect(f.Node(1)).Propose(f.ctx, []byte("new")))

		f.Heal()
		require.ErrorIs(f, <-delayed, state.ErrDeposed)
		for node := range 3 {
			require.Equal(f, []string{"old", "new"}, f.items(node))
		}
	})
}

func TestTheFenceSurvivesRestartsAndTrimming(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var db database
		r := f.open(0, new(list), state.Config{})
		old := f.lead(r, 1)
		current := f.lead(r, 2)
		f.open(1, &db, state.Config{})

		f.Kill(1)
		f.requireDeposed(old)
		f.OK(current.Propose(f.ctx, []byte("a")))
		f.Restart(1)
		resumed := f.open(1, &db, state.Config{})
		require.Equal(f, []string{"a"}, db.Items)
		require.Zero(f, db.restores)
		require.ErrorIs(f, errOf(resumed.Lead(f.ctx, 1)), state.ErrDeposed)

		f.trimAll(r)
		f.requireDeposed(old)
		f.OK(current.Propose(f.ctx, []byte("b")))
		require.Equal(f, []string{"a", "b"}, f.items(2))

		f.Kill(0)
		f.OK(f.lead(resumed, 3).Propose(f.ctx, []byte("c")))
		require.Equal(f, []string{"a", "b", "c"}, f.items(2))
	})
}

func TestTermsNeverInterleave(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		var candidates sync.WaitGroup
		var acknowledged [9][]string
		for i := range acknowledged {
			r := f.open(i%3, new(list), state.Config{})
			candidates.Go(func() {
				time.Sleep(time.Duration(i) * 500 * time.Millisecond)
				l, err := r.Lead(f.ctx, uint64(i+1))
				for n := 0; n < 10 && err == nil; n++ {
					command := fmt.Sprint(i, "-", n)
					if _, err = l.Propose(f.ctx, []byte(command)); err == nil {
						acknowledged[i] = append(acknowledged[i], command)
					}
					time.Sleep(100 * time.Millisecond)
				}
				if err != nil {
					assert.ErrorIs(f, err, state.ErrDeposed)
				}
			})
		}

		time.Sleep(1200 * time.Millisecond)
		f.Partition(f.Leader("_stele.state.list", 0))
		time.Sleep(3 * time.Second)
		f.Heal()
		candidates.Wait()
		require.Len(f, acknowledged[8], 10)
		require.Equal(f, slices.Concat(acknowledged[:]...), f.items(0))
	})
}

func TestASkippedCommandIsReportedAsAppliedOnlyIfItsTermLasts(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		gate := make(chan struct{})
		r := f.open(0, new(list), state.Config{})
		lagging := f.open(0, &list{before: func(string) error { <-gate; return nil }}, state.Config{})
		old := f.lead(lagging, 1)
		current := f.lead(lagging, 2)
		f.add(r, 1, 1)
		time.Sleep(time.Second)

		refused := make(chan error, 1)
		applied := make(chan error, 1)
		go func() { refused <- errOf(old.Propose(f.ctx, []byte("stale"))) }()
		go func() { applied <- errOf(current.Propose(f.ctx, []byte("b"))) }()
		time.Sleep(time.Second)
		f.trimAll(r)

		close(gate)
		require.ErrorIs(f, <-applied, state.ErrResultLost)
		err := <-refused
		require.ErrorIs(f, err, stele.ErrOutcomeUnknown)
		require.NotErrorIs(f, err, state.ErrResultLost)
		require.Equal(f, []string{"a", "b"}, f.items(0))
	})
}

func TestDeletionEndsTheLeaderAndTheLoad(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		r := f.open(0, new(list), state.Config{})
		require.NoError(f, r.Load(f.ctx, listOf("old")))
		old := f.lead(r, 9)
		require.NoError(f, f.Node(0).DeleteTopic(f.ctx, r.Topic()))
		<-r.Done()

		again := f.open(0, new(list), state.Config{})
		require.ErrorIs(f, errOf(old.Propose(f.ctx, nil)), stele.ErrTopicDeleted)
		require.ErrorIs(f, old.Read(f.ctx, nil), stele.ErrTopicDeleted)
		require.ErrorIs(f, errOf(r.Lead(f.ctx, 10)), stele.ErrTopicDeleted)
		require.ErrorIs(f, r.Load(f.ctx, listOf("old")), stele.ErrTopicDeleted)

		f.lead(again, 1)
		require.NoError(f, again.Load(f.ctx, listOf("new")))
		require.Equal(f, []string{"new"}, f.items(0))
	})
}

func TestLeadAndLoadCheckTheirArguments(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		var none context.Context
		r := f.open(0, new(list), state.Config{})
		require.ErrorAs(f, errOf(r.Lead(f.ctx, 0)), new(*stele.InvalidError))
		require.ErrorAs(f, r.Load(f.ctx, nil), new(*stele.InvalidError))
		require.ErrorAs(f, errOf(r.Lead(none, 1)), new(*stele.NilContextError))
		require.ErrorAs(f, r.Load(none, listOf()), new(*stele.NilContextError))

		require.NoError(f, r.Close(f.ctx))
		require.ErrorIs(f, errOf(r.Lead(f.ctx, 1)), state.ErrClosed)
		require.ErrorIs(f, r.Load(f.ctx, listOf()), state.ErrClosed)
	})
}
