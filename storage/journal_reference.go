package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/disk/shortage"
)

// referenceFlag is set in the stored kind of an entry that has a reference instead of data.
const referenceFlag = 0x80

// reference stands for the data of an entry whose whole pages are in a segment of its replica's
// log. format.go has the encoding, and recovery.go the rules.
type reference struct {
	segIndex   Index // with segOffset, the name of the segment
	segOffset  Offset
	pos, size  int64  // of the data in the segment
	crc        uint32 // of the data
	head, tail []byte // the data before and after the whole pages

	data []byte // set once it has been read
}

// newReference returns the reference to data at pos in s. It retains data.
func newReference(s *segment, pos int64, data []byte) *reference {
	pages := wholePages(pos, int64(len(data)))
	return &reference{
		segIndex:  s.first.index,
		segOffset: s.first.offset,
		pos:       pos,
		size:      int64(len(data)),
		crc:       codec.Checksum(data),
		head:      data[:pages.from-pos],
		tail:      data[pages.to-pos:],
	}
}

func appendReference(b []byte, r *reference) []byte {
	for _, v := range [...]uint64{uint64(r.size), uint64(r.segIndex), uint64(r.segOffset), uint64(r.pos)} {
		b = binary.AppendUvarint(b, v)
	}
	b = binary.LittleEndian.AppendUint32(b, r.crc)
	return append(append(b, r.head...), r.tail...)
}

func (d *decoder) reference() *reference {
	size := d.Uvarint()
	r := &reference{size: int64(size), segIndex: Index(d.Uvarint()), segOffset: d.offset()}
	pos := d.Uvarint()
	r.pos = int64(pos)
	pages := wholePages(r.pos, r.size)
	if size > MaxFramePayload || pos > maxSegment || pages.from >= pages.to {
		d.Fail(fmt.Errorf("invalid reference to %d bytes at byte %d", size, pos))
		return nil
	}

	if crc := d.Take(4); len(crc) == 4 {
		r.crc = binary.LittleEndian.Uint32(crc)
	}
	r.head = d.Take(uint64(pages.from - r.pos))
	r.tail = d.Take(uint64(r.pos + r.size - pages.to))
	return r
}

// withReferences returns frames as the journal stores them, and the size of the data that it
// leaves out. It does not change frames.
func withReferences(frames []Frame) (stored []Frame, omitted int64) {
	if !slices.ContainsFunc(frames, func(f Frame) bool { return f.refs != nil }) {
		return frames, 0
	}

	stored = slices.Clone(frames)
	for i := range stored {
		f := &stored[i]
		if f.refs != nil {
			f.Entries = slices.Clone(f.Entries)
		}
		for k, r := range f.refs {
			if r != nil {
				f.Entries[k].Data = nil
				f.Entries[k].ref = r
			}
		}
		omitted += f.Referenced()
	}
	return stored, omitted
}

// Referenced returns the bytes of f's entries that the journal only refers to, because
// [Log.Prewrite] has written them to the log.
func (f *Frame) Referenced() (bytes int64) {
	for _, r := range f.refs {
		if r != nil {
			bytes += r.size - int64(len(r.head)+len(r.tail))
		}
	}
	return bytes
}

// countOmitted adds the referenced bytes of a round to the size of the current generation, and
// allocates as much disk space for its file. Open may need that space on a full disk to copy the
// bytes into the journal. The caller holds writing.
func (j *journal) countOmitted(bytes int64) {
	w := &j.writing
	w.omitted += bytes

	need := min(w.at.offset+w.omitted, j.fileSize())
	from := max(w.size, w.allocated)
	if w.omitted > 0 && need > from {
		w.allocated = min(need+allocateBy, j.fileSize())
		_ = unreserved(w.file).Preallocate(from, w.allocated-from) // without it, Open relies on the reserve
	}
}

// readReferences sets the Data of the entries in st.Tail that have a reference. It leaves those
// whose bytes are missing, corrupt or unreadable, which are lost.
func readReferences(fsys FS, root string, st *ReplicaState) error {
	if st.Status != ReplicaLive || lastLost(st.Tail) == 0 {
		return nil
	}

	dir, err := newLogSet(fsys, root, 0, 0).logDir(*st)
	if err != nil {
		return err
	}
	for i := range st.Tail {
		if r := st.Tail[i].ref; r != nil && r.data == nil {
			// Any other error only makes this replica copy another's log.
			if err := r.read(fsys, dir); shortage.Is(err) {
				return err
			}
		}
	}

	fillEntries(st.Tail)
	return nil
}

// read sets r.data from the log in dir.
func (r *reference) read(fsys FS, dir string) error {
	f, err := fsys.Open(fsys.PathJoin(dir, segmentName(r.segIndex, r.segOffset)))
	if err != nil {
		return err
	}
	defer f.Close()
	r.data, err = r.readFrom(f)
	return err
}

func (r *reference) readFrom(f vfs.File) ([]byte, error) {
	pages := wholePages(r.pos, r.size)
	if info, err := f.Stat(); err != nil || info.Size() < pages.to {
		return nil, errors.Join(errTruncated, err)
	}

	data := make([]byte, r.size)
	middle := data[copy(data, r.head) : len(data)-len(r.tail)]
	copy(data[len(data)-len(r.tail):], r.tail)
	if n, err := f.ReadAt(middle, pages.from); n < len(middle) {
		return nil, errors.Join(errTruncated, err)
	}

	if codec.Checksum(data) != r.crc {
		return nil, errors.New("checksum mismatch")
	}
	return data, nil
}

// fillEntries replaces the references that have been read with their data. The others stop
// sharing the memory of their round.
func fillEntries(entries []Entry) {
	for i := range entries {
		switch e := &entries[i]; {
		case e.ref == nil:
		case e.ref.data != nil:
			e.Data = e.ref.data
			e.ref = nil
		default:
			e.ref.head = bytes.Clone(e.ref.head)
			e.ref.tail = bytes.Clone(e.ref.tail)
		}
	}
}

// readReferences reads the data of the entries that are left at the end of the journal. A
// reference that a later frame replaced or ended is not read, because its bytes may be gone.
func (r *recovered) readReferences(fsys FS, root string) error {
	for i := range r.states {
		if err := readReferences(fsys, root, &r.states[i]); err != nil {
			return err
		}
	}

	for i := range r.atProven {
		fillEntries(r.atProven[i].Tail)
	}
	for i := range r.after {
		fillEntries(r.after[i].Entries)
	}
	return nil
}

// lastLost returns the index of the last of entries that has a reference instead of data, or 0.
func lastLost(entries []Entry) Index {
	for i := len(entries) - 1; i >= 0; i-- {
		if entries[i].Lost() {
			return entries[i].Index
		}
	}
	return 0
}

// lostEntriesError returns an error that matches ErrLogLost if st.Tail has lost entries. dir is
// the directory of the log.
func lostEntriesError(dir string, st *ReplicaState) error {
	i := slices.IndexFunc(st.Tail, Entry.Lost)
	if i < 0 {
		return nil
	}

	r := st.Tail[i].ref
	return lostError(dir, fmt.Sprintf("synced data is missing: entry %d, at byte %d of %s, is corrupt or cannot be read "+
		"(without another replica, see stele.Salvage)",
		st.Tail[i].Index, r.pos, segmentName(r.segIndex, r.segOffset)), nil)
}

// supersede makes the journal independent of the bytes of a log beyond st.Log, so that they may
// be cut. If it refers to any, supersede writes a round with all of st.Tail.
func (j *journal) supersede(st *ReplicaState) error {
	j.mu.Lock()
	referenced := j.mu.referenced[st.Replica]
	j.mu.Unlock()
	if referenced <= st.Log.LastIndex {
		return nil
	}

	w := &j.writing
	w.Lock()
	defer w.Unlock()
	if err := j.failure(); err != nil {
		return err
	}
	p := w.gate.replicas[st.Replica]
	if p == nil || !p.live || p.reset != st.Log.Reset || p.last != st.lastIndex() {
		return fmt.Errorf("storage: open log: the state of %v ends at entry %d, which does not match the journal", st.Replica, st.lastIndex())
	}

	// This must be an append frame: recovery drops carry frames from an unproven first round.
	frames := []Frame{{
		Kind:    FrameAppend,
		Group:   st.Group,
		Replica: st.Replica,
		Hard:    p.hard,
		Entries: st.Tail,
	}}
	h := roundHeader{generation: w.at.generation, salt: w.at.salt, offset: w.at.offset}
	if err := j.putFrames(h, frames); err != nil {
		return j.fail(err)
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.referenced[st.Replica] = st.Log.LastIndex
	return nil
}

// noteReferences records which logs frames refer to. The caller holds writing.
func (j *journal) noteReferences(frames []Frame) {
	j.mu.Lock()
	defer j.mu.Unlock()

	for i := range frames {
		f := &frames[i]
		last, ok := j.mu.referenced[f.Replica]
		switch {
		case f.Kind != FrameAppend:
			delete(j.mu.referenced, f.Replica)
		case ok && len(f.Entries) > 0:
			j.mu.referenced[f.Replica] = min(last, f.Entries[0].Index-1)
		}

		for k, r := range f.refs {
			if r != nil {
				j.mu.referenced[f.Replica] = f.Entries[k].Index
			}
		}
	}
}
