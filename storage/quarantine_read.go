package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/codec"
)

// A QuarantineReader reads a quarantined log without modifying it. It yields the entries that
// this replica applied, all of which were committed. Entries that were only in the journal are
// absent, including committed ones that were not yet applied; another replica may have those.
//
// Every frame is verified as in a live log: both checksums, and continuity of index, term and
// offset. The group comes from the journal or else from the first valid frame. If the journal
// knows the replica, anything missing or invalid up to its checkpointed index is corruption.
// Invalid trailing bytes are always reported too, because a torn write, or the prewritten
// pages of an entry that was not applied, cannot be told from lost data.
//
// Reading and deletion exclude each other. Deletion skips a directory that is being read
// (Destroyed.Kept), and a directory that is being deleted cannot be opened (ErrNotQuarantined).
// A reader thus never mistakes a partial deletion for corruption, but it must be closed.

// beingRead is the KeptDir.Reason of a directory with an open reader.
const beingRead = "it is being read"

// quarantineUse tracks, by base name, the directories being read or deleted. It is guarded by
// logSet.mu.
type quarantineUse struct {
	readers  map[string]int
	deleting map[string]bool
}

// startReading protects a directory from deletion. It reports false if one is in progress.
func (s *logSet) startReading(base string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.use.deleting[base] {
		return false
	}
	if s.mu.use.readers == nil {
		s.mu.use.readers = map[string]int{}
	}
	s.mu.use.readers[base]++
	return true
}

func (s *logSet) endReading(base string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.use.readers[base]--
	if s.mu.use.readers[base] == 0 {
		delete(s.mu.use.readers, base)
	}
}

// startDeleting blocks new readers of a directory. It reports false if it has readers.
func (s *logSet) startDeleting(base string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.use.readers[base] > 0 {
		return false
	}
	if s.mu.use.deleting == nil {
		s.mu.use.deleting = map[string]bool{}
	}
	s.mu.use.deleting[base] = true
	return true
}

func (s *logSet) endDeleting(base string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.use.deleting, base)
}

// QuarantineReader reads one quarantined log sequentially. It is not safe for concurrent use.
// It holds one open file and a buffer of 256 KiB, or of the largest frame read so far.
type QuarantineReader struct {
	fs      FS
	entry   QuarantineEntry
	log     QuarantinedLog
	path    string // of the log's directory
	names   []string
	release func()

	group   GroupID // 0 until known
	durable Index   // last index that the journal records as durable, or 0

	k    int      // index in names of the current segment
	file vfs.File // nil if not open
	size int64    // of the file
	at   waypoint // of the next frame
	buf  []byte   // cached file content
	from int64    // where buf begins in the file
	err  error    // sticky, until Skip
}

// ReadQuarantined opens the log of a replica in a quarantined directory. If replica is 0, it
// picks the partition's log whose last segment starts latest. journal, from
// raftlog.Host.Replicas, lets the reader detect a log that is too short; it may be nil.
//
// It returns ErrNotQuarantined if the directory or log does not exist. The caller must close
// the reader; the directory cannot be deleted until then.
func (s *Store) ReadQuarantined(dir string, partition uint32, replica ReplicaID, journal []ReplicaState) (*QuarantineReader, error) {
	base, err := quarantinedBase(dir)
	if err != nil {
		return nil, err
	}

	if !s.logs.startReading(base) {
		return nil, fmt.Errorf("%w: %s/%s is being destroyed", ErrNotQuarantined, quarantineDir, base)
	}
	release := func() { s.logs.endReading(base) }

	r, err := readQuarantinedLog(s.logs.fs, s.logs.root, base, partition, replica, journal)
	if err != nil {
		release()
		return nil, err
	}
	r.release = release
	return r, nil
}

// ReadQuarantined is Store.ReadQuarantined for a directory that is not open.
func (o *Offline) ReadQuarantined(dir string, partition uint32, replica ReplicaID) (*QuarantineReader, error) {
	return readQuarantinedLog(o.fs, o.root, dir, partition, replica, o.Replicas)
}

func readQuarantinedLog(fsys FS, root, dir string, partition uint32, replica ReplicaID, journal []ReplicaState) (*QuarantineReader, error) {
	e, err := walkQuarantined(fsys, root, dir)
	if err != nil {
		return nil, err
	}
	return openQuarantinedLog(fsys, root, e, partition, replica, journal)
}

// openQuarantinedLog opens one of the logs listed in e.
func openQuarantinedLog(
	fsys FS,
	root string,
	e QuarantineEntry,
	partition uint32,
	replica ReplicaID,
	journal []ReplicaState,
) (*QuarantineReader, error) {
	r := &QuarantineReader{fs: fsys, entry: e, release: func() {}}
	r.entry.Logs = newestLogs(e.Logs)

	found := false
	for _, l := range r.entry.Logs {
		requested := l.Partition == partition && (replica == 0 || l.Replica == replica)
		if requested && (!found || l.Last > r.log.Last) {
			r.log = l
			found = true
		}
	}

	if st := r.journalState(journal); st != nil { // the journal knows which of the replica's logs is current
		for _, l := range e.Logs {
			if l.Replica == r.log.Replica && l.Partition == partition && l.Reset == st.Log.Reset {
				r.log = l
			}
		}
	}

	if !found {
		what := fmt.Sprintf("partition %d", partition)
		if replica != 0 {
			what = fmt.Sprintf("replica %v of %s", replica, what)
		}
		return nil, fmt.Errorf("%w: no log of %s in %s", ErrNotQuarantined, what, e.Dir)
	}
	return r, r.open(root, journal)
}

// open lists the segments, omitting those that the journal records as trimmed.
func (r *QuarantineReader) open(root string, journal []ReplicaState) error {
	var start Index
	if st := r.journalState(journal); st != nil {
		r.group = st.Group
		if st.Log.Exists && st.Log.Reset == r.log.Reset {
			r.durable = st.Log.LastIndex
			start = st.Log.StartIndex
		}
	}

	r.path = r.fs.PathJoin(root, r.log.Dir)
	names, err := listSorted(r.fs, r.path)
	if err != nil {
		return fmt.Errorf("storage: list %s: %w", r.log.Dir, err)
	}
	for _, name := range names {
		if i, _, ok := parseSegmentName(name); ok && i > start {
			r.names = append(r.names, name)
		}
	}

	if len(r.names) > 0 {
		r.begin(0)
	}
	r.at.index = max(r.at.index, start+1)
	return nil
}

// journalState returns the journal's state for this log, or nil. A live replica's state does not
// apply to a directory that an operator identified with Adopt, because the replica has since
// continued with another log.
func (r *QuarantineReader) journalState(journal []ReplicaState) *ReplicaState {
	i := slices.IndexFunc(journal, func(st ReplicaState) bool { return st.Replica == r.log.Replica })
	if i < 0 {
		return nil
	}
	if journal[i].Status == ReplicaLive && r.entry.Reason.Kind == ReasonAdopted {
		return nil
	}

	inc, hasIncarnation := journal[i].Incarnation()
	partition, hasPartition := journal[i].Partition()
	sameTopic := hasIncarnation && inc == r.entry.Incarnation
	samePartition := hasPartition && partition == r.log.Partition
	if !sameTopic || !samePartition || r.entry.Foreign != nil {
		return nil
	}
	return &journal[i]
}

// begin goes to the start of a segment, by its name.
func (r *QuarantineReader) begin(k int) {
	i, o, _ := parseSegmentName(r.names[k])
	r.closeFile()
	r.k = k
	r.err = nil
	r.at = waypoint{index: i, offset: o, termBefore: r.at.termBefore}
}

// Seek moves to the start of the segment that contains offset o, or of the first segment. Read
// may therefore return frames before o.
func (r *QuarantineReader) Seek(o Offset) {
	to := 0
	for k := range r.names {
		if _, first, _ := parseSegmentName(r.names[k]); first <= o {
			to = k
		}
	}
	if len(r.names) > 0 {
		r.at.termBefore = 0
		r.begin(to)
	}
}

// Entry describes the directory as it was when the reader was opened.
func (r *QuarantineReader) Entry() QuarantineEntry { return r.entry }

// Log describes the log being read.
func (r *QuarantineReader) Log() QuarantinedLog { return r.log }

// Group returns the log's raft group, or 0 if it is not known yet.
func (r *QuarantineReader) Group() GroupID { return r.group }

// Vouched returns the last index that the node's journal records as durable in this log, or 0.
func (r *QuarantineReader) Vouched() Index { return r.durable }

// Next returns the index of the next entry. After an error it is the first unreadable entry.
func (r *QuarantineReader) Next() Index { return r.at.index }

// Offset returns the offset of the next record.
func (r *QuarantineReader) Offset() Offset { return r.at.offset }

// Read returns the next frame, whose Payload is valid until the next call. It returns io.EOF
// after the last frame, and a *DamageError if entry Next is corrupt or missing. The error
// repeats until Skip is called.
func (r *QuarantineReader) Read() (FrameView, error) {
	if r.err != nil {
		return FrameView{}, r.err
	}
	f, err := r.read()
	if err != nil {
		r.err = err
		r.closeFile()
	}
	return f, err
}

func (r *QuarantineReader) read() (FrameView, error) {
	for {
		if r.k >= len(r.names) {
			return FrameView{}, r.atEnd()
		}
		if r.file == nil {
			if err := r.openFile(); err != nil {
				return FrameView{}, err
			}
		}
		if r.at.pos < r.size {
			return r.frame()
		}

		r.closeFile()
		r.at.pos = 0
		r.k++
		if r.k == len(r.names) {
			continue
		}

		i, o, _ := parseSegmentName(r.names[r.k])
		if i != r.at.index || o != r.at.offset {
			r.k-- // so that Skip moves to that segment
			return FrameView{}, r.corruptionError(fmt.Sprintf("want entry %d at offset %d next, but the next segment is %s",
				r.at.index, r.at.offset, r.names[r.k+1]), nil)
		}
	}
}

// atEnd returns io.EOF, or a *DamageError if the journal expects more entries.
func (r *QuarantineReader) atEnd() error {
	if r.at.index <= r.durable {
		return &DamageError{
			Path:   r.path,
			Reason: fmt.Sprintf("the log ends before entry %d, but the journal records entries up to %d", r.at.index, r.durable),
		}
	}
	return io.EOF
}

func (r *QuarantineReader) openFile() error {
	f, err := r.fs.Open(r.fs.PathJoin(r.path, r.names[r.k]))
	if isMissing(err) {
		if there, e := exists(r.fs, r.path); e == nil && !there {
			return fmt.Errorf("%w: %s was removed", ErrNotQuarantined, r.log.Dir)
		}
	}
	if err != nil {
		return r.corruptionError("cannot be opened", err)
	}

	info, err := f.Stat()
	if err != nil {
		return errors.Join(r.corruptionError("cannot be read", err), f.Close())
	}

	r.file = f
	r.size = info.Size()
	r.buf = r.buf[:0]
	r.from = 0
	return nil
}

func (r *QuarantineReader) closeFile() {
	if r.file != nil {
		_ = r.file.Close() // it was only read
		r.file = nil
	}
}

func (r *QuarantineReader) corruptionError(reason string, err error) error {
	path := r.path
	if r.k < len(r.names) {
		path = r.fs.PathJoin(path, r.names[r.k])
	}
	return &DamageError{Path: path, Offset: r.at.pos, Reason: reason, Err: err}
}

// frame reads the frame at r.at and advances past it.
func (r *QuarantineReader) frame() (FrameView, error) {
	b, err := r.bytes(min(frameHeader, r.size-r.at.pos))
	if err != nil {
		return FrameView{}, err
	}
	if r.group == 0 {
		r.group = groupOf(b)
	}

	f, size, err := decodeHeader(b, r.group)
	if err == nil {
		err = f.follows(r.at)
	}
	whole := int64(frameHeader + size)
	if err == nil && whole > r.size-r.at.pos {
		err = fmt.Errorf("entry %d is truncated", f.Index)
	}
	if err != nil {
		return FrameView{}, r.corruptionError(err.Error(), nil)
	}

	if b, err = r.bytes(whole); err != nil {
		return FrameView{}, err
	}
	if err := f.setPayload(b, size); err != nil {
		return FrameView{}, r.corruptionError(err.Error(), nil)
	}

	r.at = r.at.advance(&f, size)
	return f, nil
}

// groupOf returns the group in a frame header, or 0 if the header is invalid.
func groupOf(b []byte) GroupID {
	if len(b) < frameHeader || binary.LittleEndian.Uint32(b) != codec.Checksum(b[4:frameHeader]) {
		return 0
	}
	return GroupID(binary.LittleEndian.Uint64(b[8:]))
}

// quarantineChunk is how much is read at a time.
const quarantineChunk = 256 << 10

// bytes returns n bytes at r.at. They must be within the file.
func (r *QuarantineReader) bytes(n int64) ([]byte, error) {
	at := r.at.pos - r.from
	if at < 0 || at+n > int64(len(r.buf)) {
		size := min(max(n, quarantineChunk), r.size-r.at.pos)
		r.buf = grow(r.buf[:0], size)
		if _, err := r.file.ReadAt(r.buf, r.at.pos); err != nil {
			r.buf = r.buf[:0]
			return nil, r.corruptionError("cannot be read", err)
		}
		r.from = r.at.pos
		at = 0
	}
	return r.buf[at : at+n], nil
}

// Skip moves to the start of the next segment and reports whether there is one. Next and Offset
// return the new position.
func (r *QuarantineReader) Skip() bool {
	if r.k+1 >= len(r.names) {
		return false
	}
	r.begin(r.k + 1)
	return true
}

// Close closes the reader and allows the directory to be deleted. It is idempotent.
func (r *QuarantineReader) Close() {
	r.closeFile()
	r.k = 0
	r.names = nil
	r.err = ErrClosed
	r.buf = nil
	r.release()
	r.release = func() {}
}
