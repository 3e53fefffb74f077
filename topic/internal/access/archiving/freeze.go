package archiving

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A frozen member proposes no write to its partitions. The freeze is a lease, which the member that wants a final
// point renews until it has closed. It outlasts the lease only while the final point is the last one that can be
// written, and no member stays.

const (
	// freezeLease is how long a freeze lasts after a request, and renewEvery how often that is repeated.
	freezeLease = 2 * time.Second
	renewEvery  = freezeLease / 4
	// freezeTimeout bounds a request, which waits for the member's writes in flight.
	freezeTimeout = freezeLease / 2
	// pointTimeout is how long a frozen member waits for a point that would end its freeze, before it asks again.
	pointTimeout = 10 * time.Second
	// idlePoll is how often a frozen member checks for writes in flight.
	idlePoll = 5 * time.Millisecond
)

var errNotFrozen = errors.New("it may have acknowledged writes after the final point")

// A freezeState is a member's response to a request to freeze.
type freezeState struct {
	id       uint64 // changes whenever the member has accepted writes; 0 if it is not frozen
	archived bool   // the archive has all that the member has acknowledged
}

// A freezer holds a member's freeze.
type freezer struct {
	frozen atomic.Bool // whether state.id is not 0, for the path of a write

	mu    sync.Mutex
	state freezeState
	until time.Time // monotonic; the end of the lease
}

// Frozen returns the flag that is set while the node must propose no write.
func (m *Member) Frozen() *atomic.Bool { return &m.freezer.frozen }

// finalPoint freezes the running members until this node has closed, and has a point written.
func (m *Member) finalPoint(ctx context.Context, all stages, hasStopped func(storage.NodeID) bool) (err error) {
	renewing, stop := context.WithCancel(m.Env.Life)
	defer func() {
		if err != nil { // the freeze protects nothing
			stop()
		}
	}()
	m.Go(func() {
		defer stop()
		for clock.Sleep(renewing, renewEvery, nil) == nil {
			m.freezeAll(renewing, all, nil)
		}
	})

	frozen := m.freezeAll(ctx, all, nil)
	if m.checkArchived(all, frozen, hasStopped) == nil {
		return nil // another member has had the point written, and the majority may be gone
	}

	switch own, err := m.awaitPointOrFinal(ctx); {
	case err != nil:
		return err
	case !own: // the other member's point may have begun before some of these freezes
		frozen = nil
	}
	return m.checkArchived(all, m.freezeAll(m.Env.Life, all, frozen), hasStopped)
}

// awaitPointOrFinal waits for a point of its own, or until another member's final point has what this node has
// acknowledged. That member may take the majority with it.
func (m *Member) awaitPointOrFinal(ctx context.Context) (own bool, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()

	watching.Go(func() {
		defer cancel()
		for !m.freezer.isArchived() && clock.Sleep(ctx, stagePoll, nil) == nil {
		}
	})

	err := m.AwaitPoint(ctx)
	if err != nil && m.freezer.isArchived() {
		return false, nil
	}
	return err == nil, err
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

// freezeAll freezes the running members or renews their freezes, and returns the states of those that respond.
// archived holds the freezes during which a whole point was written.
func (m *Member) freezeAll(ctx context.Context, all stages, archived map[storage.NodeID]freezeState) map[storage.NodeID]freezeState {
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

// serveFreeze freezes this node, and returns once its writes in flight have their results.
func (m *Member) serveFreeze(ctx context.Context, archived uint64) ([]byte, error) {
	state := m.freeze(archived)

	// A point lacks a write that is committed only after its cut.
	for !state.archived && m.Writing() {
		if err := clock.Sleep(ctx, idlePoll, nil); err != nil {
			return nil, raftlog.Retry(err)
		}
	}
	return state.encode(), nil
}

func (m *Member) freeze(archived uint64) freezeState {
	f := &m.freezer
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.state.id == 0 {
		f.state.id = m.Env.Rand() | 1
		f.frozen.Store(true)
		m.Go(m.thawWhenDue)
	}

	f.state.archived = f.state.archived || f.state.id == archived
	f.until = time.Now().Add(freezeLease)
	return f.state
}

// thawWhenDue ends this node's freeze.
func (m *Member) thawWhenDue() {
	m.Env.Logger.Info("the cluster is stopping, so writes wait for the archive's final point")

	f := &m.freezer
	for life := m.Env.Life; life.Err() == nil; {
		f.mu.Lock()
		until := f.until
		archived := f.state.archived
		f.mu.Unlock()

		if left := time.Until(until); left > 0 {
			_ = clock.Sleep(life, left, nil) // the loop checks life
			continue
		}
		if archived && m.noPointFollows() {
			_ = clock.Sleep(life, renewEvery, nil)
			continue
		}

		if f.thaw(until) {
			m.Env.Logger.Info("writes no longer wait for the archive")
			return
		}
	}
}

// noPointFollows reports whether all running members are stopping, and cannot write a point. Some of their
// partitions may have a majority all the same.
func (m *Member) noPointFollows() bool {
	ctx, cancel := clock.CancelAfter(m.Env.Life, pointTimeout)
	defer cancel()

	all := m.askStages(ctx, func(storage.NodeID) bool { return false })
	return all.count(staying) == 0 && m.AwaitPoint(ctx) != nil
}

func (f *freezer) isArchived() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.archived
}

// thaw ends the freeze, unless its lease was renewed after it had been found to end at a time.
func (f *freezer) thaw(until time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.until.Equal(until) {
		return false
	}

	f.state = freezeState{}
	f.frozen.Store(false)
	return true
}
