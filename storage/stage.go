package storage

import (
	"bytes"
	"errors"
	"fmt"
)

// A staged log is a copy of a partition log, built while the replica's current log stays in
// use:
//
//	<replica directory>/<reset, 20 digits>.reset/<segments and state snapshots>
//
// A reset frame with its ID and end position makes it the replica's log. Its files are the same
// as if the entries had been applied locally.
//
// A crash leaves either the old log or the new one:
//
//   - The reset frame is written only after Finish has synced all files and directories.
//   - Until the frame is durable, the old log is current and untouched. OpenLog removes the
//     leftover directory after a restart, unless ResumeLog will continue it.
//   - After the frame, replay finds a log that ends where staging ended. Later appends are
//     truncated and reapplied from the journal, as usual.
//   - Until OpenLog opens the staged log, neither opening the old log nor quarantining the
//     topic removes it.

// stageSyncEvery is the number of bytes staged between syncs, which keeps the final sync short.
const stageSyncEvery = 16 << 20

// LogStart is where a log begins: it holds the entries above Index.
type LogStart struct {
	Index  Index
	Term   Term   // term of entry Index
	Offset Offset // offset of the first record
}

// Start returns where the log begins. Safe for concurrent use.
func (l *Log) Start() LogStart {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return LogStart{Index: l.mu.pos.StartIndex, Term: l.mu.pos.StartTerm, Offset: l.mu.start.offset}
}

// StagedLog is a log being built to replace a replica's log in a reset. It must be used by one
// goroutine at a time, independently of the replica's current log.
type StagedLog struct {
	log      *Log
	reserve  *reserve
	next     waypoint           // position of the next frame
	unsynced int                // bytes
	overlap  *[frameHeader]byte // the header that the next frame must have, or nil; see ResumeLog
}

// StageLog starts building a replacement for the log of a live replica, whose own log may be
// open. reset identifies the replacement and must be random, non-zero and new for the replica.
// Nothing is durable before Finish. The caller must either call Abandon, or write the reset
// frame and call OpenLog. A replica can have one staged log at a time.
func (s *Store) StageLog(st ReplicaState, reset uint64, start LogStart) (*StagedLog, error) {
	g, err := s.logs.stage(st, reset, start, false)
	if err != nil {
		return nil, fmt.Errorf("storage: stage a log of %v: %w", st.Replica, err)
	}
	g.reserve = s.reserve
	return g, nil
}

func (s *logSet) stage(st ReplicaState, reset uint64, start LogStart, resume bool) (*StagedLog, error) {
	switch {
	case st.Status != ReplicaLive:
		return nil, errors.New("the replica is not live")
	case reset == 0 || reset == st.Log.Reset:
		return nil, fmt.Errorf("reset %d: want a new id that is not 0", reset)
	case start.Offset < 0:
		return nil, fmt.Errorf("start offset %d: want 0 or more", start.Offset)
	}

	st.Log = LogPosition{
		Reset:      reset,
		StartIndex: start.Index,
		StartTerm:  start.Term,
		LastIndex:  start.Index,
		LastTerm:   start.Term,
		NextOffset: start.Offset,
	}
	dir, err := s.logDir(st)
	if err != nil {
		return nil, err
	}
	l := s.newLog(st, dir)
	l.begin(st.Log, truncationPlan{})

	s.topics.RLock()
	defer s.topics.RUnlock()
	if err := s.verifyMarker(st.Dir); err != nil {
		return nil, err
	}
	found, err := exists(s.fs, dir)
	if err != nil {
		return nil, err
	}
	if found && !resume {
		return nil, fmt.Errorf("a log for reset %d already exists", reset)
	}

	if err := s.registerStaged(l); err != nil {
		return nil, err
	}
	return &StagedLog{log: l, next: l.writer.next()}, nil
}

func (s *logSet) registerStaged(l *Log) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.mu.closed:
		return ErrClosed
	case s.mu.staged[l.replica] != nil:
		return errors.New("another log is already staged")
	case s.mu.open[l.replica] != nil && s.mu.open[l.replica].dir == l.dir: // the caller's state is stale
		return errors.New("the log is already installed")
	}
	s.mu.staged[l.replica] = l
	s.countLocked(l, 1)
	return nil
}

// unstage unregisters the replica's pending replacement log if it is in dir.
func (s *logSet) unstage(r ReplicaID, dir string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.mu.staged[r]; l != nil && l.dir == dir {
		delete(s.mu.staged, r)
		s.countLocked(l, -1)
	}
}

// isStaged reports whether the directory holds a replacement for the replica's log that is being
// built or waits to be activated.
func (s *logSet) isStaged(r ReplicaID, dir string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.mu.staged[r]
	return l != nil && l.dir == dir
}

// Next returns the index of the entry that continues the log.
func (g *StagedLog) Next() Index { return g.next.index }

// Err returns the error of a failed write or sync, or nil. After one, the log can only
// be abandoned.
func (g *StagedLog) Err() error { return g.log.failed() }

// Append appends whole frames from Log.Frames. It verifies their checksums, group, index, term
// and offset. If a frame is invalid, or the frames would use the reserve (ENOSPC), it appends
// nothing and can be called again. Any other I/O error fails the log.
func (g *StagedLog) Append(frames []byte) error {
	entries, next, err := g.decode(frames)
	if err == nil {
		err = g.reserve.checkRoom(int64(len(frames)))
	}
	if err != nil {
		return fmt.Errorf("storage: staged frames of %v: %w", g.log.replica, err)
	}

	if g.overlap != nil && !bytes.HasPrefix(frames, g.overlap[:]) {
		return g.log.fail(fmt.Errorf("storage: the resumed log of %v belongs to another history", g.log.replica))
	}
	g.overlap = nil

	if err := g.log.Append(entries); err != nil {
		return err
	}
	g.reserve.addUse(int64(len(frames)))
	g.next = next
	g.unsynced += len(frames)

	if g.unsynced >= stageSyncEvery {
		g.unsynced = 0
		return g.log.Sync()
	}
	return nil
}

func (g *StagedLog) decode(b []byte) ([]LogEntry, waypoint, error) {
	entries := make([]LogEntry, 0, len(b)/walkChunk+1)
	at := g.next
	for len(b) > 0 {
		f, size, err := nextFrame(b, g.log.group, at)
		if err != nil {
			return nil, at, err
		}

		e := LogEntry{
			Entry:      Entry{Index: f.Index, Term: f.Term, Kind: f.Kind, Data: f.Payload},
			Verdict:    f.Verdict,
			BaseOffset: f.BaseOffset,
			Count:      f.Count,
		}
		entries = append(entries, e)
		b = b[frameHeader+size:]
		at = at.advance(&f, size)
	}
	return entries, at, nil
}

// nextFrame decodes and verifies the frame at the start of b, which must follow at. It also
// returns the payload size.
func nextFrame(b []byte, g GroupID, at waypoint) (f FrameView, size int, err error) {
	f, size, err = decodeHeader(b, g)
	if err == nil {
		err = f.follows(at)
	}
	if err == nil && len(b) < frameHeader+size {
		err = fmt.Errorf("entry %d is truncated", f.Index)
	}
	if err == nil {
		err = f.setPayload(b, size)
	}
	return f, size, err
}

// WriteAux is Log.WriteAux.
func (g *StagedLog) WriteAux(i Index, data []byte) error { return g.log.WriteAux(i, data) }

// TrimTo is like Log.TrimTo. It is needed when a new sender's log starts later than the
// previous sender's.
func (g *StagedLog) TrimTo(start LogStart) error {
	_, err := g.log.TrimTo(start)
	return err
}

// Finish syncs and closes the log, and returns the Begin for its reset frame. The caller must
// set Conf to the configuration at the last entry.
func (g *StagedLog) Finish() (Begin, error) {
	l := g.log
	if err := l.Sync(); err != nil {
		return Begin{}, err
	}

	pos := l.Position()
	begin := Begin{Reset: pos.Reset, Index: pos.LastIndex, Term: pos.LastTerm, NextOffset: pos.NextOffset}
	if pos.Exists {
		begin.Log = &pos
	}
	l.abandon()
	return begin, nil
}

// Abandon closes the log and removes its files. It must not be called once the log's reset
// frame was submitted. It is idempotent. After a failure, the next OpenLog treats the remaining
// files as those of an interrupted copy.
func (g *StagedLog) Abandon() error {
	l := g.log
	l.abandon()
	err := l.logs.fs.RemoveAll(l.dir)
	l.logs.forgetName(l.dir)
	l.logs.unstage(l.replica, l.dir)
	if err != nil {
		return fmt.Errorf("storage: abandon a staged log: %w", err)
	}
	return nil
}
