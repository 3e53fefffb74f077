package archiving

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A frozen member proposes no write to its partitions. A member that closes freezes itself, and never thaws. The
// request opFreeze only waits for that.
//
// A member that does not close freezes on that request, which is sent only by a member whose stop ends the majority
// of the metadata or of a partition. No later point could be written. It thaws as soon as the closing members have
// gone, and so is ready for their return. A member of release 0.14.0 refuses the request instead.

const (
	// freezeTimeout bounds the wait for a member's freeze and its writes in flight.
	freezeTimeout = time.Second
	// idlePoll is how often a member checks for them.
	idlePoll = 5 * time.Millisecond
	// thawAfter bounds the freeze of a member that does not close, in case the other hangs in Close. It covers a point
	// and the leadership transfers.
	thawAfter = 10 * time.Second
)

var (
	errNotFrozen  = errors.New("it may have acknowledged writes after the final point")
	errNotClosing = raftlog.Refused(errors.New("archive: the node is not closing"))
)

// A freezeState is the response to opFreeze.
type freezeState struct {
	id       uint64 // random; 0 for a member that does not close
	archived bool   // the archive has all that the member has acknowledged
}

// finalPoint freezes this node, and has a point written once the other running members are frozen too.
func (m *Member) finalPoint(ctx context.Context, all stages, hasStopped func(storage.NodeID) bool) error {
	m.Env.Logger.Info("this stop leaves no majority, so the members refuse writes before the archive's final point")
	m.freezing.Lock()
	m.Frozen.Store(true)
	m.freezeID.Store(m.Env.Rand() | 1)
	m.freezing.Unlock()
	frozen := m.awaitFreezes(ctx, all, nil)

	// The other members can thaw, so they cannot vouch for the point. CheckStop compares the offsets instead.
	all = maps.Clone(all)
	maps.DeleteFunc(all, func(_ storage.NodeID, s stage) bool { return s != closing })

	// Another member's final point serves as well, and that member may take the majority with it.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for !m.covered.Load() && clock.Sleep(ctx, stagePoll, nil) == nil {
		}
	}()
	err := m.AwaitPoint(ctx)

	switch {
	case m.covered.Load():
		return nil
	case err != nil:
		return err
	}
	return m.checkArchived(all, m.awaitFreezes(m.Env.Life, all, frozen), hasStopped)
}

// checkArchived returns an error unless the archive has what each of the members has acknowledged.
func (m *Member) checkArchived(all stages, states map[storage.NodeID]freezeState, hasStopped func(storage.NodeID) bool) error {
	for node := range all {
		state, responded := states[node]
		if !state.archived && (responded || !hasStopped(node)) {
			member, _ := m.Env.Meta.Member(node)
			return fmt.Errorf("archive: node %q: %w", member.Name, errNotFrozen)
		}
	}
	return nil
}

// awaitFreezes returns the states of the running members that are frozen in time. It tells them that a whole point
// was written during the freezes in archived.
func (m *Member) awaitFreezes(ctx context.Context, all stages, archived map[storage.NodeID]freezeState) map[storage.NodeID]freezeState {
	requests := map[storage.NodeID][]byte{}
	for node, s := range all {
		if s.runs() {
			requests[node] = encodeFreeze(archived[node].id)
		}
	}
	responses, _ := m.callEach(ctx, freezeTimeout, requests)

	states := map[storage.NodeID]freezeState{}
	for node, response := range responses {
		if state, err := decodeFreezeState(response); err == nil {
			states[node] = state
		}
	}
	return states
}

// serveFreeze returns once this node is frozen, and its writes in flight have their results.
func (m *Member) serveFreeze(ctx context.Context, archived uint64) ([]byte, error) {
	closes := stage(m.stage.Load()) == closing
	switch {
	case closes:
		m.awaited.Store(true)
		if archived != 0 && archived == m.freezeID.Load() {
			m.covered.Store(true)
		}
	case archived != 0: // the node has restarted since that freeze
		return nil, errNotClosing
	default:
		m.freezeWhileOthersClose()
	}

	// A point lacks a write that is committed only after its cut.
	ctx, cancel := clock.CancelAfter(ctx, freezeTimeout)
	defer cancel()
	for !m.covered.Load() && ((closes && m.freezeID.Load() == 0) || m.Writing()) {
		if err := clock.Sleep(ctx, idlePoll, nil); err != nil {
			return nil, raftlog.Retry(err)
		}
	}
	return freezeState{id: m.freezeID.Load(), archived: m.covered.Load()}.encode(), nil
}

// freezeWhileOthersClose freezes this node for as long as a majority depends on the members that close.
func (m *Member) freezeWhileOthersClose() {
	m.freezing.Lock()
	defer m.freezing.Unlock()
	if m.Frozen.Swap(true) {
		return
	}

	go func() {
		ctx, cancel := clock.CancelAfter(m.Env.Life, thawAfter)
		defer cancel()
		voters := m.voters()
		for ctx.Err() == nil && m.askStages(ctx, func(storage.NodeID) bool { return false }, map[storage.NodeID]int{}).losesMajority(voters) {
			_ = clock.Sleep(ctx, stagePoll, nil) // the loop checks ctx
		}

		m.freezing.Lock()
		defer m.freezing.Unlock()
		m.Frozen.Store(m.freezeID.Load() != 0) // it may have begun to close meanwhile
	}()
}
