package storage

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/disk/shortage"
)

// Log is the partition log of one replica. Readers see only committed and applied entries, so it
// is append-only. Appended entries are readable at once and durable after Sync. After a crash,
// the log is truncated at its checkpointed position and refilled from the journal.
//
// A Log supports one writer and any number of readers, which never see a partial frame. Reading
// corrupt data returns a *DamageError and leaves the log usable. A failed Append, WriteAux or
// Sync fails the log: all three return that error from then on.
type Log struct {
	auxCheckedAt atomic.Uint64 // the start up to which obsolete state snapshots were removed

	logs    *logSet
	group   GroupID
	replica ReplicaID
	rel     string // its directory, as in ReplicaState.Dir
	dir     string // its directory in the file system

	writing  shortage.Mutex // held by Append and WriteAux; guards writer and keptCopy
	writer   writer
	keptCopy *keptCopy      // nil if there is none
	syncing  shortage.Mutex // held by Sync
	named    bool           // guarded by syncing: the directory's own name is durable

	flushing  shortage.Mutex // held while buffered frames are written
	buffer    logBuffer
	stream    logStream
	prewrites prewrites
	hasDir    atomic.Bool // dir is known to exist
	linked    atomic.Bool // the entry for dir in its parent is durable

	abandoned atomic.Bool // closed without a sync
	ended     atomic.Bool // mu.err is set, so no further sync can succeed
	hints     hints
	onDamage  atomic.Pointer[func(Index)]
	onForeign atomic.Pointer[func(error)]
	foreign   atomic.Pointer[LogClosedError] // set once the topic's INCARNATION file mismatches

	mu struct {
		sync.RWMutex
		segments []*segment // oldest first; readers share the array, so elements never change
		start    waypoint   // start of the first segment, even if it does not exist yet
		trimmed  []*segment // oldest first; deleted once the checkpoint table no longer needs them
		pos      LogPosition
		unsynced []*segment // written since the last sync, oldest first
		newNames bool       // files were created, renamed or removed since the last sync
		aux      []Index    // state snapshots that still have a temporary name
		err      error      // sticky
	}
}

// view is what a reader sees: everything up to pos.
type view struct {
	segments []*segment
	start    waypoint
	pos      LogPosition
}

func (l *Log) view() (view, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if e := l.foreign.Load(); e != nil {
		return view{}, e
	}
	if l.abandoned.Load() {
		return view{}, ErrClosed
	}
	return view{l.mu.segments, l.mu.start, l.mu.pos}, nil
}

// OpenLog opens the partition log of a live replica and truncates it at st.Log. It reads no
// frames or state snapshots, and files and directories are created by the first write that
// needs them. It deletes the replica's other logs: those replaced by a reset and those staged
// for a reset that did not happen, except as ResumeLog says.
//
// If entries beyond st.Log were prewritten (see [Log.Prewrite]), st.Tail must be complete, and
// OpenLog first writes it to the journal.
//
// It returns a *DamageError if the log is missing or too short or an entry of st.Tail is lost,
// and a *MarkerError if the topic directory's marker does not match. A log can be open only once
// at a time. OpenLog is safe for concurrent use.
func (s *Store) OpenLog(st ReplicaState) (*Log, error) {
	open := func() (*Log, error) { return s.logs.openLog(st, false, s.journal) }
	if _, _, ok := topicOf(st.Dir); ok {
		return open()
	}
	return shortage.Get(s.logs.retrier, open) // the node cannot run without its metadata log
}

// OpenDamagedLog is like OpenLog, but accepts a missing or short active segment. A Verifier
// reports the missing part as corruption. The caller must not append until it is repaired.
func (s *Store) OpenDamagedLog(st ReplicaState) (*Log, error) {
	return s.logs.openLog(st, true, s.journal)
}

// newLog returns the log of a replica in dir, without opening any file.
func (s *logSet) newLog(st ReplicaState, dir string) *Log {
	return &Log{
		logs:    s,
		group:   st.Group,
		replica: st.Replica,
		rel:     st.Dir,
		dir:     dir,
		buffer:  logBuffer{pool: &s.pool},
	}
}

func (s *logSet) openLog(st ReplicaState, damaged bool, j *journal) (*Log, error) {
	if st.Status != ReplicaLive {
		return nil, fmt.Errorf("storage: replica %v is not live", st.Replica)
	}
	dir, err := s.logDir(st)
	if err != nil {
		return nil, err
	}
	l := s.newLog(st, dir)

	s.topics.RLock()
	defer s.topics.RUnlock()
	// A checkpoint can find the log once it is registered, and must wait until it is open.
	l.syncing.Lock()
	defer l.syncing.Unlock()

	if err := s.verifyMarker(st.Dir); err != nil {
		return nil, err
	}
	if err := lostEntriesError(dir, &st); err != nil {
		return nil, err
	}
	if err := s.register(l, st.Log.Reset); err != nil {
		return nil, err
	}

	// The journal may refer to prewritten pages beyond st.Log. It needs its own copy of those
	// entries before the truncation removes the pages.
	var names []string
	err = j.supersede(&st)
	if err == nil && damaged {
		err = l.padActive(st.Log)
	}
	if err == nil {
		names, err = l.truncateTo(st.Log)
	}
	if err != nil {
		s.unregister(l)
		return nil, err
	}

	s.unstage(st.Replica, dir) // in case the staged log was just opened
	l.unlinkOthers(st, names)
	return l, nil
}

// Position returns the log's position after the last Append and WriteAux.
// Safe for concurrent use.
func (l *Log) Position() LogPosition {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.mu.pos
}

// StartOffset returns the offset of the first record. It is safe for concurrent use.
func (l *Log) StartOffset() Offset {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.mu.start.offset
}

// NextOffset returns the offset of the next record to be appended.
func (l *Log) NextOffset() Offset { return l.Position().NextOffset }

// OnDamage sets f to be called for each read that finds corruption, with the first index of the
// affected segment. A nil f removes the callback. f runs on the reader's goroutine and must not
// block. OnDamage is safe for concurrent use.
func (l *Log) OnDamage(f func(first Index)) {
	if f == nil {
		l.onDamage.Store(nil)
		return
	}
	l.onDamage.Store(&f)
}

// reportCorruption calls the OnDamage callback if err is a *DamageError.
func (l *Log) reportCorruption(err error, s *segment) {
	var damage *DamageError
	if f := l.onDamage.Load(); f != nil && errors.As(err, &damage) {
		(*f)(s.first.index)
	}
}

// failed returns the error that failed or closed the log, or nil.
func (l *Log) failed() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.mu.err
}

// fail records the first error and returns it.
func (l *Log) fail(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.err == nil {
		l.mu.err = err
		l.ended.Store(true)
	}
	return l.mu.err
}

// Close syncs the log and closes its files once no reader uses them. Later calls fail with
// ErrClosed. If Close fails, the files are in an unknown state and the log cannot be reopened
// before RewindLog.
func (l *Log) Close() error {
	err := l.Sync()
	l.abandon()
	return err
}

// abandon closes the files without a sync.
func (l *Log) abandon() {
	l.abandoned.Store(true)
	l.writing.Lock() // wait for a running Append
	defer l.writing.Unlock()

	l.flushing.Lock()
	l.logs.unregister(l)
	_ = l.fail(ErrClosed)
	l.buffer.discard()
	l.closeDirectLocked()
	l.flushing.Unlock()

	// The background writer takes flushing, so wait for it only after releasing that lock.
	l.stream.signal()
	l.stream.exited.Wait()

	l.mu.RLock()
	segments := slices.Concat(l.mu.trimmed, l.mu.segments, l.writer.sealed) // writer.sealed is left over from a failed Append
	l.mu.RUnlock()
	for _, s := range segments {
		l.logs.files.retire(s)
	}
}
