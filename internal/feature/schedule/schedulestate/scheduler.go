// Package schedulestate is the store behind package topic/schedule.
//
// A record passes through two tables, and the log decides each step:
//
//	add --> timers --fire--> outbox --settle--> gone
//	          |                 |
//	        cancel            relay to its partition
//
// A key-value store has a scheduler of its own; see guest.go. The records of its commits that
// are already due go straight to the outbox.
//
// The leader proposes a fire command when the cluster's time reaches a timer. The command
// chooses each record's partition and relay mark, so any replica can deliver the outbox, and
// the partition appends a record once. Each partition has its own stream, and the outbox is
// on disk, so an unavailable one delays no other. Recurring items add timers of their own; see recur.go.
// The records of a deleted topic pass to the one that is restored in its place; see inherit.go.
// Until then they are reported; see orphans.go.
//
// Run starts a goroutine for each stream that has records.
package schedulestate

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Name is the name of the kind of store.
const Name = "schedule"

// These are part of the format, because they decide what a command does.
const (
	// fireRecords and fireBytes bound the timers that one command fires.
	fireRecords = 4096
	fireBytes   = 4 << 20
	// horizon bounds the search for the next timer, in ms, which steps over canceled ones.
	horizon = 60_000
	// markShift is how far the fire command's offset is shifted left to form a record's sequence
	// number in its stream.
	markShift = 16
)

// Holds reports whether a topic with this name and configuration holds a scheduler.
func Holds(topic string, c metastore.TopicConfig) bool {
	return reserved.Kind(topic, c) == reserved.Prefix+Name+"."
}

// FiredAt returns the offset of the fire command that assigned a record its stream position m.
func FiredAt(m copystate.Mark) storage.Offset { return storage.Offset(m.Sequence >> markShift) }

// Kind returns the kind of store that holds scheduled records.
func Kind(memory *pebblestore.Memory) stores.Kind {
	return stores.Kind{
		Name:    Name,
		Removes: Removes,
		Topics:  Topics,
		Open: func(env stores.Env) (stores.Store, error) {
			steady, err := env.Time.Steady(env.Topic.Name)
			if err != nil {
				return nil, err
			}
			db, err := pebblestore.Open(env, memory)
			if err != nil {
				return nil, err
			}
			return newStore(db, env, steady, func(command []byte) []byte { return command }), nil
		},
	}
}

func newStore(db *pebblestore.DB, env stores.Env, steady clustertime.Steady, wrap func([]byte) []byte) *store {
	return &store{DB: db, env: env, time: steady, wrap: wrap, committed: make(chan struct{}, 1)}
}

type store struct {
	*pebblestore.DB
	env       stores.Env
	time      clustertime.Steady
	local     clustertime.Timers[slot]
	committed chan struct{}
	totals    atomic.Pointer[Totals] // as of Run's last pass
	// missing has the destinations that no topic stands for, and since when on the monotonic clock.
	missing atomic.Pointer[map[storage.Incarnation]time.Time]
	// jobs is status.Machine.Recurring as of the last review.
	jobs atomic.Pointer[map[string]storage.Incarnation]

	wrap     func([]byte) []byte // makes a command one of the store's log
	progress progress

	// These describe the commands since the last Commit.
	filled  []ext.Partition // have new records in the outbox
	settled []Progress
}

func (s *store) propose(ctx context.Context, c command) error {
	_, err := s.env.Handle.Propose(ctx, s.wrap(c.encode()))
	return err
}

// Describe implements rsm.Describer.
func (s *store) Describe(m *status.Machine) {
	if t := s.totals.Load(); t != nil {
		m.Items = t.Waiting + t.Due
		m.Timers = t.Waiting
		m.Undelivered = t.Due
		m.Lost = t.Discarded
	}
	if jobs := s.jobs.Load(); jobs != nil {
		m.Recurring = *jobs
	}
}

func (s *store) Commit(position []byte) error {
	err := s.DB.Commit(position)
	if err == nil {
		s.publish()
	}
	return err
}

// publish starts the work that the committed commands have caused.
func (s *store) publish() {
	for _, p := range s.settled {
		s.progress.noteSettled(p)
	}
	s.settled = nil

	// The leader delivers at once. The courier's next pass would be up to gather later.
	if len(s.filled) > 0 && s.env.Standby != nil && s.env.Standby() == 0 {
		s.progress.start(s.filled)
	}
	s.filled = nil

	notify.Wake(s.committed)
}

func (s *store) Query(_ context.Context, id []byte) ([]byte, error) {
	return view(s.DB, func(t *tables) []byte {
		if len(id) == 0 {
			return t.header().Totals.append(nil)
		}
		if len(id) > MaxID && id[0] == queryHasRecords {
			return t.hasRecords(id[MaxID+1:])
		}
		if len(id) > MaxID {
			return t.list(id[MaxID+1:], s.time.Lag())
		}
		key, tm := t.find(string(id))
		if key == nil {
			return nil
		}
		to := t.destination(tm.destination)
		return append(codec.AppendUvarints(to.Incarnation[:], slotOf(key).timeOfDay(s.time.Lag())), tm.record...)
	})
}

func (s *store) Apply(e rsm.Entry) ([]byte, error) {
	c, malformed := decodeCommand(e.Command)
	if malformed != nil {
		return nil, nil
	}
	return pebblestore.Update(s.DB, func(b *pebblestore.Batch) ([]byte, error) {
		st := s.newStep(b)
		st.entry = e
		ok, _ := st.apply(c)
		st.finish()
		return codec.AppendBool(nil, ok), st.err
	})
}
