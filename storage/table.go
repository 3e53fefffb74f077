package storage

import (
	"encoding/binary"
	"fmt"

	"github.com/stelelog/stele/internal/codec"
)

// tableCopy is one copy of the checkpoint table: the states of all replicas at the start of a
// journal generation.
type tableCopy struct {
	generation uint64
	salt       uint64
	key        uint64
	rows       []ReplicaState // sorted by replica; Tail is set only for a log that failed or has no files
}

// rowTail is the stored status of a live replica whose log failed or has no files. The row is
// followed by the applied entries that are not durable in the log.
const rowTail = 3

// encodeTable appends the encoded copy to b, which is empty.
func encodeTable(b []byte, t *tableCopy) []byte {
	b = append(b, make([]byte, headerSize)...)
	for i := range t.rows {
		b = appendRow(b, &t.rows[i])
	}

	le := binary.LittleEndian
	le.PutUint32(b[4:], tableMagic)
	le.PutUint64(b[8:], t.generation)
	le.PutUint64(b[16:], t.salt)
	le.PutUint64(b[24:], t.key)
	le.PutUint64(b[32:], uint64(len(b)-headerSize))
	le.PutUint64(b[40:], uint64(len(t.rows)))
	le.PutUint32(b, codec.Checksum(b[4:]))
	return b
}

func appendRow(b []byte, r *ReplicaState) []byte {
	status := byte(r.Status)
	if r.Status == ReplicaLive && len(r.Tail) > 0 {
		status = rowTail
	}

	b = append(b, status)
	b = binary.AppendUvarint(b, uint64(r.Group))
	b = binary.AppendUvarint(b, uint64(r.Replica))
	b = codec.AppendBytes(b, r.Dir)
	b = appendHardState(b, r.Hard)
	b = appendConf(b, &r.Conf)

	p := &r.Log
	for _, v := range [...]uint64{
		p.Reset, uint64(p.StartIndex), uint64(p.StartTerm), uint64(p.LastIndex), uint64(p.LastTerm),
		uint64(p.NextOffset), uint64(p.SegIndex), uint64(p.SegOffset), uint64(p.SegBytes), uint64(p.AuxIndex),
	} {
		b = binary.AppendUvarint(b, v)
	}
	b = codec.AppendBool(b, p.Exists)

	if status == rowTail {
		b = appendEntries(b, r.Tail)
	}
	return b
}

// decodeTable decodes a copy. An errUnknown error means that it is intact but unsupported, and
// any other that it is torn, corrupt or was never written.
func decodeTable(b []byte) (*tableCopy, error) {
	le := binary.LittleEndian
	if len(b) < headerSize {
		return nil, fmt.Errorf("%d bytes are too short for a checkpoint table", len(b))
	}
	magic := le.Uint32(b[4:])
	if magic&versionMask != tableMagic&versionMask {
		return nil, fmt.Errorf("bad magic number %q", b[4:8])
	}

	size := le.Uint64(b[32:])
	n := le.Uint64(b[40:])
	if size > uint64(len(b)-headerSize) {
		return nil, errTruncated
	}
	b = b[:headerSize+size]
	if codec.Checksum(b[4:]) != le.Uint32(b) {
		return nil, fmt.Errorf("checksum mismatch")
	}

	// The version is checked after the checksum, so that corruption is not taken for a newer format.
	if magic != tableMagic {
		return nil, fmt.Errorf("version %d %w", magic>>24, errUnknown)
	}

	t := &tableCopy{generation: le.Uint64(b[8:]), salt: le.Uint64(b[16:]), key: le.Uint64(b[24:])}
	const minRow = 22
	if n > size/minRow {
		return nil, errTruncated
	}

	t.rows = make([]ReplicaState, n)
	d := newDecoder(b[headerSize:])
	for i := range t.rows {
		t.rows[i] = d.row()
		switch {
		case d.Err() != nil:
			return nil, fmt.Errorf("row %d: %w", i, d.Err())
		case i > 0 && t.rows[i].Replica <= t.rows[i-1].Replica:
			return nil, fmt.Errorf("row %d: %v follows %v", i, t.rows[i].Replica, t.rows[i-1].Replica)
		}
	}
	if d.Len() > 0 {
		return nil, fmt.Errorf("%d bytes follow the last row", d.Len())
	}
	return t, nil
}

func (d *decoder) row() ReplicaState {
	status := d.Byte()
	if status < byte(ReplicaLive) || status > rowTail {
		d.Fail(fmt.Errorf("status %d %w", status, errUnknown))
	}

	r := ReplicaState{
		Status:  ReplicaStatus(status),
		Group:   GroupID(d.Uvarint()),
		Replica: ReplicaID(d.Uvarint()),
		Dir:     d.string(),
		Hard:    d.hardState(),
		Conf:    d.conf(),
	}
	r.Log = LogPosition{
		Reset:      d.Uvarint(),
		StartIndex: Index(d.Uvarint()),
		StartTerm:  Term(d.Uvarint()),
		LastIndex:  Index(d.Uvarint()),
		LastTerm:   Term(d.Uvarint()),
		NextOffset: d.offset(),
		SegIndex:   Index(d.Uvarint()),
		SegOffset:  d.offset(),
		SegBytes:   int64(d.offset()),
		AuxIndex:   Index(d.Uvarint()),
		Exists:     d.bool(),
	}

	if status == rowTail {
		r.Status = ReplicaLive
		r.Tail = d.entries()
		if d.Err() == nil && (len(r.Tail) == 0 || r.Tail[0].Index != r.Log.LastIndex+1) {
			d.Fail(fmt.Errorf("the entries do not follow entry %d", r.Log.LastIndex))
		}
	}
	return r
}
