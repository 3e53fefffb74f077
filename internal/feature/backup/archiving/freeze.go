package archiving

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A frozen member proposes no write to its partitions. A member freezes only itself, just before it closes, and
// never thaws. The request opFreeze only waits for that.

const (
	// freezeTimeout bounds the wait for a member's freeze and its writes in flight.
	freezeTimeout = time.Second
	// idlePoll is how often a member checks for them.
	idlePoll = 5 * time.Millisecond
)

var (
	errNotFrozen  = errors.New("it may have acknowledged writes after the final point")
	errNotClosing = raftlog.Refused(errors.New("archive: the node is not closing"))
)

// A freezeState is the response to opFreeze.
type freezeState struct {
	id       uint64 // random, and never 0
	archived bool   // the archive has all that the member has acknowledged
}

// finalPoint freezes this node, and has a point written once the other running members are frozen too.
func (m *Member) finalPoint(ctx context.Context, all stages, hasStopped func(storage.NodeID) bool) error {
	m.Env.Logger.Info("the cluster is stopping, so this node refuses writes before the archive's final point")
	m.freezeID.Store(m.Env.Rand() | 1)
	m.Frozen.Store(true)
	frozen := m.awaitFreezes(ctx, all, nil)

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

// checkArchived returns an error unless the archive has what each running member has acknowledged.
func (m *Member) checkArchived(all stages, states map[storage.NodeID]freezeState, hasStopped func(storage.NodeID) bool) error {
	for node, s := range all {
		state, responded := states[node]
		if s.runs() && !state.archived && (responded || !hasStopped(node)) {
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

// serveFreeze returns once this node has frozen itself, and its writes in flight have their results.
func (m *Member) serveFreeze(ctx context.Context, archived uint64) ([]byte, error) {
	if stage(m.stage.Load()) != closing {
		return nil, errNotClosing
	}

	m.awaited.Store(true)
	if archived != 0 && archived == m.freezeID.Load() {
		m.covered.Store(true)
	}

	// A point lacks a write that is committed only after its cut.
	ctx, cancel := clock.CancelAfter(ctx, freezeTimeout)
	defer cancel()
	for !m.covered.Load() && (!m.Frozen.Load() || m.Writing()) {
		if err := clock.Sleep(ctx, idlePoll, nil); err != nil {
			return nil, raftlog.Retry(err)
		}
	}
	return freezeState{id: m.freezeID.Load(), archived: m.covered.Load()}.encode(), nil
}
