// Package archiving is what every member does for a continuous archive, whether or not it runs
// package topic/archive.
//
//	State   the archive's position and its writer, in one cluster-wide setting
//	hold    keeps the records that the archive lacks
//	survey  shows that a partition has not changed, without waking it
//	calls   flush a node's ingress, and ask the writer for a point
//	freeze  stops a member's writes before the final point of a cluster that loses its majority
//
// # The standing hold
//
// While the State says so, a leader proposes no removal at or above the offset that the writer last
// sent to its node, and none at all for a partition without one. Archived offsets only rise, so a
// lost or late message holds more than needed, never less. The hold therefore needs no log entries,
// and is in force from a topic's creation. A replicated hold would cost each active partition an
// entry per point, and would start only when the writer has found the topic.
//
// Run is the package's only lasting goroutine. Another ends the freeze of a member that does not close.
package archiving

import (
	"context"
	"encoding/hex"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// refreshEvery is how often a node reads the State.
const refreshEvery = 2 * time.Second

// ErrOff reports that the cluster has no archive.
var ErrOff = raftlog.Refused(errors.New("archive: archiving is not turned on in this cluster"))

// Offsets holds, for each partition, the offset below which the archive has its records.
type Offsets map[ext.Partition]storage.Offset

// A Member is a node's part in the archive. It is safe for concurrent use.
type Member struct {
	Env  *local.Env
	Time *clustertime.Clock

	AwaitPoint func(context.Context) error // waits until the archive has all that was committed before the call
	Writing    func() bool                 // reports whether a write that this node has proposed has no result yet
	Ends       func() Offsets              // returns the high watermarks of the local replicas, even once they are closed

	stage    atomic.Uint32
	Frozen   atomic.Bool   // set while the node must propose no write
	freezing sync.Mutex    // orders the changes of Frozen and freezeID
	awaited  atomic.Bool   // another member waits for this one to freeze
	freezeID atomic.Uint64 // set once Frozen is permanent
	covered  atomic.Bool   // a final point has all that this node has acknowledged

	hadWriter atomic.Bool                // ServeWriter has been called
	stopped   atomic.Pointer[stopResult] // nil before LastPoint
	stopEnded atomic.Bool                // LastPoint has returned

	holding  atomic.Pointer[bool] // nil until the State has been read
	excluded atomic.Pointer[status.Exclusions]
	archived atomic.Pointer[Offsets]
	flush    atomic.Pointer[func(context.Context) error]
	writer   atomic.Pointer[Writer]
}

// State returns the local copy of the State, which may be stale.
func (m *Member) State() (State, error) {
	s, _, err := m.read()
	return s, err
}

func (m *Member) read() (s State, value string, err error) {
	if value, _, err = m.Env.Meta.Setting(stateKey); err == nil && value != "" {
		s, err = decodeState([]byte(value))
	}
	return s, value, err
}

// Update changes the current State atomically, unless change returns an error, and returns the
// result. It may call change several times. If the outcome is unknown, it may still take effect.
func (m *Member) Update(ctx context.Context, change func(*State) error) (State, error) {
	for {
		if err := m.Env.Meta.Barrier(ctx); err != nil {
			return State{}, err
		}
		s, value, err := m.read()
		if err == nil {
			err = change(&s)
		}
		if err != nil {
			return State{}, err
		}

		s.revision++
		if err := m.Env.Meta.SwapSetting(ctx, stateKey, value, string(s.encode())); !errors.Is(err, metastore.ErrStale) {
			return s, err
		}
	}
}

// Hold returns the first offset of a partition that must be kept for the archive, or ext.NoHold.
// It does no I/O once the node runs.
func (m *Member) Hold(p ext.Partition) storage.Offset {
	if m.holding.Load() == nil {
		m.refresh()
	}
	if !*m.holding.Load() {
		return ext.NoHold
	}
	if t, err := m.Env.Meta.TopicByIncarnation(p.Incarnation); err == nil && (t.IsSystem() || m.excludes(t.Name)) {
		return ext.NoHold
	}

	if archived := m.archived.Load(); archived != nil {
		return (*archived)[p]
	}
	return 0 // the writer has sent no offsets yet, so everything is held
}

// excludes reports whether the archive leaves out a topic, or the one that it is a hidden part of.
func (m *Member) excludes(topic string) bool {
	excluded := m.excluded.Load()
	if excluded == nil || len(*excluded) == 0 {
		return false
	}
	if !reserved.IsHidden(topic) {
		return excluded.Has(topic)
	}

	id, _ := hex.DecodeString(strings.TrimPrefix(topic, reserved.PostponedPrefix)) // IsHidden has checked it
	owner, err := m.Env.Meta.TopicByIncarnation(storage.Incarnation(id))
	return err == nil && excluded.Has(owner.Name)
}

// Holds reports whether the standing hold is in force.
func (m *Member) Holds(s State) bool {
	return s.On() && !s.Released && s.Verified >= m.Time.Cutoff(s.MaxHold)
}

// Behind reports whether the archive has missed several points.
func (m *Member) Behind(s State) bool {
	return s.On() && s.Verified < m.Time.Cutoff(max(3*s.Every, time.Minute))
}

func (m *Member) refresh() State {
	s, err := m.State()
	if err != nil {
		// A failed read keeps the last decision. Without one, an archive may need every record.
		m.holding.CompareAndSwap(nil, new(true))
		return s
	}

	m.excluded.Store(&s.Exclude)
	m.holding.Store(new(m.Holds(s)))
	return s
}

// Run follows the State until the node closes. It ends the hold for the whole cluster if the archive
// is behind and this node's disk is nearly full, so that an outage of the store stops no writes.
func (m *Member) Run() {
	clock.Loop(m.Env.Life, m.Env.Meta.CaughtUp(), func() clock.Wake {
		if s := m.refresh(); m.Holds(s) && m.Behind(s) && m.shortOfSpace() {
			m.release(s)
		}
		return clock.Wake{After: refreshEvery}
	})
}

func (m *Member) shortOfSpace() bool {
	space, err := m.Env.Store.Space()
	return err == nil && (space.Low || space.Left() < 2*space.Reserve)
}

func (m *Member) release(seen State) {
	ctx, cancel := clock.CancelAfter(m.Env.Life, refreshEvery)
	defer cancel()
	s, err := m.Update(ctx, func(s *State) error {
		// If a point was written meanwhile, the archive is no longer behind.
		s.Released = s.Released || s.Verified == seen.Verified
		return nil
	})
	if err == nil && s.Released {
		m.Env.Logger.Error("the archive is behind and disk space is short; records may now be removed before they are archived",
			zap.Time("archived", time.UnixMilli(s.Verified)))
	}
}

// Advance sends each member the archived offsets of its replicas, and makes it notice a hold that has
// just begun. A member that does not respond keeps holding its records until a later call.
func (m *Member) Advance(ctx context.Context, archived Offsets) {
	byNode := map[storage.NodeID]Offsets{}
	for _, member := range m.Env.Meta.Members() {
		byNode[member.Node] = Offsets{}
	}
	for p, offset := range archived {
		for _, node := range m.replicasOf(p) {
			if byNode[node] != nil {
				byNode[node][p] = offset
			}
		}
	}

	requests := map[storage.NodeID][]byte{}
	for node, offsets := range byNode {
		requests[node] = offsets.append(newRequest(opAdvance))
	}
	m.callEach(ctx, callAllTimeout, requests)
}

func (m *Member) serveAdvance(ctx context.Context, archived Offsets) error {
	m.archived.Store(&archived)
	if holding := m.holding.Load(); holding != nil && *holding {
		return nil
	}

	err := m.Env.Meta.Barrier(ctx)
	m.refresh()
	return err
}

func (m *Member) replicasOf(p ext.Partition) map[storage.ReplicaID]storage.NodeID {
	t, err := m.Env.Meta.TopicByIncarnation(p.Incarnation)
	if err != nil || uint(p.Index) >= uint(len(t.Partitions)) {
		return nil
	}
	return local.PeersOf(&t.Partitions[p.Index])
}

func (m *Member) replica(p ext.Partition) *local.Replica {
	return m.Env.Replicas.Get(wire.Address{Incarnation: p.Incarnation, Partition: p.Index})
}
