package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
)

// Offline is a read-only view of a closed data directory or a copy of one, for tools and tests.
// It takes no lock and repairs nothing, so the directory must not be open in any process.
type Offline struct {
	Identity    Identity
	Replicas    []ReplicaState // recovered from the journal, including Tail; sorted by replica
	TopicDirs   []TopicDir
	Quarantined []QuarantinedDir
	Tables      [2]OfflineTable  // the copies of the checkpoint table
	Journal     []OfflineJournal // the journal's files, in order of their numbers

	fs   FS
	root string
}

// OfflineTable is one copy of the checkpoint table.
type OfflineTable struct {
	Path       string
	Generation uint64 // the journal generation at which replay starts
	Err        error  // why this copy is torn or corrupt; the other copy is then intact
}

// OfflineJournal is one file of the journal.
type OfflineJournal struct {
	Path       string
	Bytes      int64
	Generation uint64 // 0 if the file holds no complete generation that is still needed
}

// ReadOffline reads and verifies the format, identity, checkpoint table and journal of a data
// directory. Use [Offline.Frames] to read the logs. Errors are as for Open, except that it
// never returns ErrLocked.
func ReadOffline(fsys FS, dir string) (*Offline, error) {
	if err := readFormat(fsys, dir); err != nil {
		return nil, offlineError(dir, err)
	}
	id, err := readIdentity(fsys, dir)
	if err != nil {
		return nil, offlineError(dir, err)
	}

	r, err := readJournal(fsys, fsys.PathJoin(dir, journalDir))
	if err != nil {
		return nil, offlineError(dir, err)
	}
	if err := r.readReferences(fsys, dir); err != nil {
		return nil, offlineError(dir, err)
	}

	o := &Offline{Identity: id, Replicas: r.states, fs: fsys, root: dir}
	o.noteJournal(r)
	if o.TopicDirs, err = newLogSet(fsys, dir, 0, 0).topicDirs(); err != nil {
		return nil, offlineError(dir, err)
	}
	if o.Quarantined, err = listQuarantined(fsys, dir); err != nil {
		return nil, offlineError(dir, err)
	}
	return o, nil
}

func offlineError(dir string, err error) error { return fmt.Errorf("storage: read %s: %w", dir, err) }

// noteJournal fills in Tables and Journal.
func (o *Offline) noteJournal(r *recovered) {
	path := func(name string) string { return o.fs.PathJoin(o.root, journalDir, name) }
	for slot, c := range r.copies {
		o.Tables[slot] = OfflineTable{Path: path(tableName(slot)), Err: r.torn[slot]}
		if c != nil {
			o.Tables[slot].Generation = c.generation
		}
	}
	for _, f := range r.files {
		o.Journal = append(o.Journal, OfflineJournal{path(journalName(f.number)), f.size, f.generation})
	}
}

// SideFiles verifies the checkpointed state snapshots of a replica (see [Log.WriteAux]). It
// returns a *DamageError for each bad one, joined.
func (o *Offline) SideFiles(r ReplicaID) error {
	i := slices.IndexFunc(o.Replicas, func(st ReplicaState) bool { return st.Replica == r })
	if i < 0 {
		return fmt.Errorf("storage: no replica %v in %s", r, o.root)
	}
	st := o.Replicas[i]
	if o.dirReused(st) {
		return nil
	}

	dir, err := newLogSet(o.fs, o.root, 0, 0).logDir(st)
	if err != nil {
		return err
	}
	names, err := listSorted(o.fs, dir)
	if err != nil && !isMissing(err) { // Frames reports a missing directory
		return err
	}

	var errs []error
	found := st.Log.AuxIndex == 0 || isMissing(err)
	for _, name := range names {
		at, ok := parseAuxName(name)
		if !ok || at > st.Log.AuxIndex {
			continue
		}
		found = found || at == st.Log.AuxIndex

		path := o.fs.PathJoin(dir, name)
		b, err := readSmall(o.fs, path, auxHeader+MaxAux)
		if err == nil {
			_, err = decodeAux(b, st.Group, at)
		}
		if err != nil {
			errs = append(errs, &DamageError{Path: path, Reason: err.Error()})
		}
	}

	if !found {
		errs = append(errs, &DamageError{Path: o.fs.PathJoin(dir, auxName(st.Log.AuxIndex)), Reason: "it is missing"})
	}
	return errors.Join(errs...)
}

// dirReused reports whether a detached replica's directory now belongs to another replica. This
// happens to the metadata group, whose path is fixed, after a forced recovery.
func (o *Offline) dirReused(st ReplicaState) bool {
	return st.Status == ReplicaSetAside && slices.ContainsFunc(o.Replicas, func(other ReplicaState) bool {
		return other.Replica != st.Replica && other.Dir == st.Dir
	})
}

// OfflineFrame is a frame read by [Offline.Frames].
type OfflineFrame struct {
	FrameView // the caller owns Payload
	// Proven reports whether the frame is within the checkpointed position and was therefore
	// synced. Later frames are valid, but their durable copy is in Tail.
	Proven bool
}

// Frames iterates over a replica's log: all frames up to the checkpointed position, then any
// further valid ones up to the commit index. It yields nothing for a detached replica whose
// directory was reused. Iteration ends at the first error, which is a *DamageError for a
// corrupt checkpointed frame or a lost entry of Tail, or reports a mismatch between the log and the journal.
func (o *Offline) Frames(r ReplicaID) iter.Seq2[OfflineFrame, error] {
	return func(yield func(OfflineFrame, error) bool) {
		i := slices.IndexFunc(o.Replicas, func(st ReplicaState) bool { return st.Replica == r })
		if i < 0 {
			yield(OfflineFrame{}, fmt.Errorf("storage: no replica %v in %s", r, o.root))
			return
		}

		s := offlineScan{o: o, st: o.Replicas[i], yield: yield}
		err := s.run()
		if err == nil && !s.declined {
			err = lostEntriesError(o.fs.PathJoin(o.root, s.st.Dir), &s.st)
		}
		if err != nil {
			yield(OfflineFrame{}, err)
		}
	}
}

// offlineScan reads one log. It is deliberately independent of Log, so that neither hides the
// other's bugs.
type offlineScan struct {
	o        *Offline
	st       ReplicaState
	yield    func(OfflineFrame, error) bool
	at       waypoint // of the next frame; its pos is in the segment
	stopped  bool     // the caller stopped, or the valid frames ended
	declined bool     // the caller stopped
}

func (s *offlineScan) run() error {
	if s.o.dirReused(s.st) {
		return nil
	}

	pos := s.st.Log
	logs := newLogSet(s.o.fs, s.o.root, 0, 0)
	dir, err := logs.logDir(s.st)
	if err != nil {
		return err
	}
	names, err := listSorted(s.o.fs, dir)
	switch {
	case isMissing(err) && (!pos.Exists || s.st.Status == ReplicaSetAside):
		return nil
	case isMissing(err):
		return &DamageError{Path: dir, Reason: "the log's directory is missing", Err: err}
	case err != nil:
		return err
	}
	if err := logs.checkMarker(s.st.Dir); err != nil {
		return err
	}

	s.at = waypoint{index: pos.StartIndex + 1, offset: pos.NextOffset, termBefore: pos.StartTerm}
	first := true
	for _, name := range names {
		i, offset, ok := parseSegmentName(name)
		if !ok || i <= pos.StartIndex || s.stopped {
			continue
		}

		if first && pos.Exists {
			s.at.offset = offset
		}
		first = false
		if err := s.segment(s.o.fs.PathJoin(dir, name), i, offset); err != nil {
			return err
		}
	}

	if s.proven() && !s.stopped {
		return &DamageError{
			Path: dir,
			Reason: fmt.Sprintf("the log ends before entry %d, but the checkpoint records entries up to %d",
				s.at.index, pos.LastIndex),
		}
	}
	return nil
}

// proven reports whether the next frame was durable.
func (s *offlineScan) proven() bool { return s.st.Log.Exists && s.at.index <= s.st.Log.LastIndex }

func (s *offlineScan) segment(path string, i Index, offset Offset) error {
	if i != s.at.index || offset != s.at.offset {
		s.stopped = !s.proven()
		if s.stopped {
			return nil
		}
		return &DamageError{Path: path, Reason: fmt.Sprintf("segment should start with entry %d at offset %d", s.at.index, s.at.offset)}
	}

	f, err := s.o.fs.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}

	s.at.pos = 0
	for s.at.pos < info.Size() && !s.stopped {
		proven := s.proven()
		frame, err := s.frame(path, f, info.Size())
		if err != nil && !proven {
			// Bytes beyond the checkpointed position may be torn, which is not corruption.
			s.stopped = true
			return nil
		}
		if err == nil {
			err = s.compare(path, frame)
		}
		if err != nil {
			return err
		}

		if frame.Index > s.st.Hard.Commit {
			s.stopped = true
		} else if !s.yield(OfflineFrame{FrameView: *frame, Proven: proven}, nil) {
			s.stopped = true
			s.declined = true
		}
	}
	return nil
}

// frame reads the frame at s.at and advances past it.
func (s *offlineScan) frame(path string, f io.ReaderAt, end int64) (*FrameView, error) {
	damage := func(err error) error { return &DamageError{Path: path, Offset: s.at.pos, Reason: err.Error()} }
	b := make([]byte, min(frameHeader, end-s.at.pos))
	if _, err := f.ReadAt(b, s.at.pos); err != nil {
		return nil, &DamageError{Path: path, Offset: s.at.pos, Reason: "cannot be read", Err: err}
	}

	frame, size, err := decodeHeader(b, s.st.Group)
	if err == nil {
		err = frame.follows(s.at)
	}
	if err == nil && int64(frameHeader+size) > end-s.at.pos {
		err = fmt.Errorf("entry %d is truncated", frame.Index)
	}
	if err != nil {
		return nil, damage(err)
	}

	b = append(b, make([]byte, size)...)
	if _, err := f.ReadAt(b[frameHeader:], s.at.pos+frameHeader); err != nil && size > 0 {
		return nil, &DamageError{Path: path, Offset: s.at.pos, Reason: "cannot be read", Err: err}
	}
	if err := frame.setPayload(b, size); err != nil {
		return nil, damage(err)
	}

	s.at = s.at.advance(&frame, size)
	return &frame, nil
}

// compare checks a frame against the journal's entry with the same index.
func (s *offlineScan) compare(path string, f *FrameView) error {
	tail := s.st.Tail
	if len(tail) == 0 || f.Index < tail[0].Index || f.Index > tail[len(tail)-1].Index || f.Index > s.st.Hard.Commit {
		return nil
	}

	e := tail[f.Index-tail[0].Index]
	if e.Term != f.Term || e.Kind != f.Kind || (!e.Lost() && !bytes.Equal(e.Data, f.Payload)) {
		return fmt.Errorf("storage: %s: entry %d of term %d differs from the journal's entry of term %d",
			path, f.Index, f.Term, e.Term)
	}
	return nil
}
