// Package kvstate is the state machine behind package topic/kv.
//
// A command that changes keys gives them its revision, and adds the change to a history of
// bounded size, which watchers poll. Keys expire only through a command. A commit can also
// produce and schedule records; see guest.go.
package kvstate

import (
	"encoding/binary"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/notify"
)

// KindName is the name of the state machine type of key-value stores.
const KindName = "kv"

// These constants decide the effect of commands, so they are part of the format.
const (
	defaultHistory = 32 << 20
	// historyParts is the number of parts in which the history is trimmed.
	historyParts = 8
	// maxExpired bounds the keys that one command expires.
	maxExpired = 256
)

// meta is a store's replicated state other than its keys and history.
type meta struct {
	revision     uint64 // of the last change
	keys         uint64
	floor        uint64 // the history has all changes after this revision
	nextExpiry   int64  // no key expires earlier; 0 if none expires
	historyBytes uint64
	unmarked     uint64   // bytes of history after the last revision in marks
	marks        []uint64 // the last revision of each complete part of the history
	ends         []uint64 // the last revision before each forced recovery or restore
}

// knows reports whether a revision is in the store's past. One that a forced recovery or a
// restore has lost is not.
func (m *meta) knows(revision uint64) bool {
	covers := func(end uint64) bool { return revision <= end && stores.EpochOf(revision) == stores.EpochOf(end) }
	return revision == 0 || covers(m.revision) || slices.ContainsFunc(m.ends, covers)
}

// reach makes a revision the store's.
func (m *meta) reach(revision uint64) {
	if stores.EpochOf(revision) != stores.EpochOf(m.revision) {
		m.ends = append(m.ends, m.revision)
	}
	m.revision = revision
}

// advance accounts for a change of size bytes. If the history has grown too large, it raises
// m.floor, the revision up to which the history is trimmed.
func (m *meta) advance(revision uint64, size int) {
	m.reach(revision)

	m.unmarked += uint64(size)
	if m.unmarked >= m.historyBytes/historyParts {
		m.marks = append(m.marks, revision)
		m.unmarked = 0
	}

	// Whole parts are trimmed, because each deletion of a range slows reads.
	if len(m.marks) > historyParts {
		m.floor = m.marks[0]
		m.marks = m.marks[1:]
	}
}

func readMeta(r *pebblestore.Reader) (meta, error) {
	b := r.Get([]byte{tableMeta})
	if b == nil {
		return meta{historyBytes: defaultHistory}, nil
	}
	m, err := decodeMeta(b)
	return m, damaged(err)
}

func damaged(err error) error {
	if err != nil {
		return pebblestore.Damaged("%v", err)
	}
	return nil
}

// A store is the local replica of a key-value store.
type store struct {
	*pebblestore.DB
	env  stores.Env
	time clustertime.Steady

	// These fields include the commands since the last Commit.
	meta         meta
	versions     versions
	traces       traces
	changed      []string
	attempts     []attempt
	guestApplied bool

	guest     atomic.Pointer[schedulestate.Guest] // a restore replaces it
	guestUsed atomic.Bool                         // it has ever applied a command
	turns     turns

	usesVersion13 atomic.Bool // see noteVersion

	revision   atomic.Uint64 // as committed
	watchers   watchers
	nextExpiry atomic.Int64 // as committed
	ttlWrites  atomic.Int64 // counts the applied puts with a TTL
	expiryWake chan struct{}
	caughtUp   atomic.Bool // the keys that expired while the store was down are gone
	timers     clustertime.Timers[Op]
	keys       atomic.Uint64 // as committed
}

// Kind returns the state machine type of key-value stores.
func Kind(memory *pebblestore.Memory) stores.Kind {
	return stores.Kind{
		Name:    KindName,
		Removes: removes,
		Topics:  topicsOf,
		Open: func(env stores.Env) (stores.Store, error) {
			steady, err := env.Time.Steady(env.Topic.Name)
			if err != nil {
				return nil, err
			}

			db, err := pebblestore.Open(env, memory)
			if err != nil {
				return nil, err
			}

			s := &store{DB: db, env: env, time: steady, expiryWake: make(chan struct{}, 1)}
			if err := s.load(); err != nil {
				_ = db.Close() // err is the cause
				return nil, err
			}
			return s, nil
		},
	}
}

func (s *store) load() (err error) {
	if err := s.loadGuest(); err != nil {
		return err
	}

	s.meta, err = pebblestore.View(s.DB, func(r *pebblestore.Reader) (meta, error) {
		s.usesVersion13.Store(r.Get([]byte{tableVersion}) != nil)
		return readMeta(r)
	})
	if err == nil {
		s.traces.reset(s.meta.revision)
		s.publish()
	}
	return err
}

func (s *store) Restore(r io.Reader) error {
	s.versions = versions{}
	if err := s.DB.Restore(r); err != nil {
		return err
	}
	return s.load()
}

func (s *store) Commit(position []byte) error {
	err := s.Write(func(w pebblestore.Writer) { w.Set([]byte{tableMeta}, s.meta.encode()) })
	if err == nil {
		err = s.guest.Load().Flush()
	}
	if err == nil {
		err = s.DB.Commit(position)
	}
	if err == nil {
		s.publish()
	}
	return err
}

// publish wakes the guest, the next in line, the watchers and the expiry loop after a commit.
func (s *store) publish() {
	s.revision.Store(s.meta.revision)
	if s.guestApplied {
		s.guestApplied = false
		s.guest.Load().Publish()
	}

	s.turns.note(s.attempts)
	s.attempts = nil

	s.watchers.publish(s.meta.revision, s.changed)
	s.keys.Store(s.meta.keys)
	s.changed = slices.Delete(s.changed, 0, len(s.changed))
	if s.nextExpiry.Swap(s.meta.nextExpiry) != s.meta.nextExpiry {
		notify.Wake(s.expiryWake)
	}
}

func (s *store) Describe(m *status.Machine) {
	s.guest.Load().Describe(m)
	m.Items = s.keys.Load()
}

// Small implements stores.Sizer.
func (s *store) Small() bool { return s.keys.Load() < largeStore }

func (s *store) Apply(e rsm.Entry) ([]byte, error) {
	c, err := decodeCommand(e.Command)
	var forGuest schedulestate.Command
	if err == nil && c.Schedule != nil {
		forGuest, err = schedulestate.Decode(c.Schedule)
	}
	if err != nil {
		// An error would stop every replica at this command.
		return Response{Status: StatusMalformed}.encode(), nil
	}

	t := change{s: s, revision: stores.Revision(e.Epoch, e.Offset), now: e.Time.UnixMilli()}
	if overdue, err := s.findOverdue(c); err != nil || overdue != nil {
		return Response{Status: StatusOverdue, Items: overdue}.encode(), err
	}

	var r Response
	switch c.Type {
	case CommandCommit:
		if r, err = t.commit(c); err != nil || r.Status != StatusOK {
			return r.encode(), err
		}
		if c.Schedule != nil {
			var targets []Item
			targets, err = t.commitRecords(e, forGuest)
			r.Items = append(r.Items, targets...)
		}
	case CommandSchedule:
		return s.applySchedule(e, forGuest)
	case CommandExpire:
		r.Status, err = pebblestore.Update(s.DB, t.expire)
	case CommandExpireBy:
		if err = s.loadVersions(c.Ops); err != nil {
			return nil, err
		}
		t.now = c.Now
		r.Status, err = pebblestore.Update(s.DB, func(b *pebblestore.Batch) (Status, error) {
			t.expireNamed(b, c.Ops)
			return t.expire(b)
		})
	case CommandDeleteRange:
		r, err = pebblestore.Update(s.DB, func(b *pebblestore.Batch) (Response, error) { return t.deleteRange(b, c.First, c.End) })
	case CommandAge:
		r.Status, err = pebblestore.Update(s.DB, func(b *pebblestore.Batch) (Status, error) { return t.age(b, c.Now) })
	case CommandConfigure:
		s.meta.historyBytes = c.HistoryBytes
	}
	if err != nil {
		return nil, err
	}

	r.Revision = s.meta.revision
	return r.encode(), nil
}

// A change is a command while it is applied.
type change struct {
	s        *store
	b        pebblestore.Writer
	revision uint64
	now      int64
	items    []Item
}

// commit applies the ops of a commit, unless decide refuses it.
func (t *change) commit(c Command) (Response, error) {
	s := t.s
	if err := s.loadVersions(c.Ops); err != nil {
		return Response{}, err
	}

	r, err := s.decide(c.Ops)
	if err != nil {
		return r, err
	}
	if c.Claim.Token != 0 {
		a := attempt{Claim: c.Claim}
		if r.Status == StatusConflict {
			a.conflict = c.Ops[r.Index].Key
		}
		s.attempts = append(s.attempts, a)
	}

	if r.Status != StatusOK {
		return r, nil
	}
	return r, s.Write(func(w pebblestore.Writer) { t.write(w, c.Ops) })
}

// write applies ops, whose versions are loaded.
func (t *change) write(w pebblestore.Writer, ops []Op) {
	t.b = w
	t.s.noteVersion(w, ops)

	for _, op := range ops {
		if !op.Writes() && op.Action != ActionMark {
			continue
		}

		// The old value's entry in the expiry table would otherwise delete the new one.
		exists, expiry := t.s.versions.replaced(op.Key)
		if expiry != 0 {
			t.b.Delete(expiryKey(expiry, op.Key))
		}

		switch {
		case op.Action == ActionAdd && exists:
			t.put(op, expiry)
		case op.Action != ActionDelete:
			t.put(op, t.expiryAfter(op.TTL))
			if !exists {
				t.s.meta.keys++
			}
		case exists:
			t.remove(op.Key, ActionDelete)
		}
	}
	t.record()
}

// expiryAfter returns the expiry of a key that is written with a TTL, or 0 if that is 0.
func (t *change) expiryAfter(ttl int64) int64 {
	if ttl == 0 {
		return 0
	}
	return max(t.now, 0) + ttl
}

// put stores the key and value of op. An expiry of 0 is none.
func (t *change) put(op Op, expiry int64) {
	it := Item{Action: ActionPut, Revision: t.revision, Expiry: expiry, Value: op.Value}
	m := &t.s.meta

	if expiry != 0 {
		t.s.ttlWrites.Add(1)
		t.b.Set(expiryKey(it.Expiry, op.Key), nil)
		if m.nextExpiry == 0 || it.Expiry < m.nextExpiry {
			m.nextExpiry = it.Expiry
		}

		left := time.Duration(expiry-max(t.now, 0)) * time.Millisecond
		if t.s.timers.Watch(t.s.time, time.UnixMilli(t.now), left, Op{Key: op.Key, Revision: t.revision}) {
			notify.Wake(t.s.expiryWake)
		}
	}

	t.set(itemKey(op.Key), func(b []byte) []byte { return appendItem(b, it) })
	t.s.versions.update(op.Key, keyVersion{it.Revision, it.Expiry})

	// Each job would copy its whole set to the history.
	if op.Action == ActionMark {
		m.reach(t.revision)
		return
	}

	// Only the history needs the key within the item.
	it.Key = op.Key
	t.items = append(t.items, it)
}

func (t *change) remove(key string, why Action) {
	t.b.Delete(itemKey(key))
	t.s.versions.update(key, keyVersion{})
	t.s.meta.keys--
	t.items = append(t.items, Item{Action: why, Revision: t.revision, Key: key})
}

// deleteRange deletes the keys in [first, end), or the first of them.
func (t *change) deleteRange(b *pebblestore.Batch, first, end string) (r Response, err error) {
	t.b = b
	size := 0
	b.Scan(itemKey(first), itemsEnd(end), func(key, stored []byte) bool {
		var it Item
		if it, err = storedItem(string(key[1:]), stored); err != nil {
			return false
		}

		// One change must fit in a response to a watcher. The caller continues from this key.
		if r.Index == MaxDeleted || size >= MaxBytes {
			r.Status = StatusMore
			r.Items = []Item{{Key: it.Key}}
			end = it.Key
			return false
		}

		if it.Expiry != 0 {
			b.Delete(expiryKey(it.Expiry, it.Key))
		}
		t.remove(it.Key, ActionDelete)
		r.Index++
		size += len(it.Key) + len(it.Value)
		return true
	})

	b.Emptied(itemKey(first), itemsEnd(end), r.Index)
	t.record()
	return r, err
}

// expireNamed deletes the keys of ops that have a TTL and the op's revision. Their versions are cached.
func (t *change) expireNamed(b *pebblestore.Batch, ops []Op) {
	t.b = b
	for _, op := range ops {
		// A key that was written again since the proposal has another revision, and stays.
		if v := t.s.versions.byKey[op.Key]; v.expiry != 0 && v.revision == op.Revision {
			t.b.Delete(expiryKey(v.expiry, op.Key))
			t.remove(op.Key, ActionExpire)
		}
	}
}

// expire deletes the keys that are due, or some of them.
func (t *change) expire(b *pebblestore.Batch) (result Status, err error) {
	t.b = b
	m := &t.s.meta

	// Starting at the earliest expiry skips the table's deleted entries.
	first := expiryKey(m.nextExpiry, "")
	m.nextExpiry = 0
	b.Scan(first, []byte{tableExpiry + 1}, func(key, _ []byte) bool {
		if len(key) <= len(first) {
			err = damaged(errMalformed)
			return false
		}

		// The table is in order of expiry, so the first key that stays is the next to expire.
		expiry := int64(binary.BigEndian.Uint64(key[1:]))
		if expiry > t.now || len(t.items) >= maxExpired {
			m.nextExpiry = expiry
			if expiry <= t.now {
				result = StatusMore
			}
			return false
		}

		t.b.Delete(key)
		t.remove(string(key[len(first):]), ActionExpire)
		return true
	})

	t.record()
	return result, err
}

// record adds the change to the history, unless it is empty.
func (t *change) record() {
	if len(t.items) == 0 {
		return
	}

	s := t.s
	floor := t.s.meta.floor
	key := historyKey(t.revision)
	size := t.set(key, func(b []byte) []byte { return appendItems(b, t.items) })

	s.meta.advance(t.revision, len(key)+size)
	if s.meta.floor != floor {
		t.b.DeleteRange(historyKey(floor+1), historyKey(s.meta.floor+1))
	}

	for _, it := range t.items {
		s.changed = append(s.changed, it.Key)
		s.traces.add(it.Key, t.revision)
	}
	if s.meta.unmarked == 0 {
		s.traces.endPart(t.revision, s.meta.floor)
	}
}

// buffers has the memory in which values are encoded, so that large changes reuse it and an idle store keeps none.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// set stores the value that encode appends to its argument, and returns its size.
func (t *change) set(key []byte, encode func([]byte) []byte) int {
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)

	*buf = encode((*buf)[:0])
	t.b.Set(key, *buf)
	return len(*buf)
}
