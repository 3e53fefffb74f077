package topic

import (
	"context"
	"encoding/binary"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/wire"
)

// featureResume addresses the partition itself. Request and response are a mark:
//
//	0    4  epoch
//	4    8  offset
const featureResume ext.ID = 0

func encodeMark(m ext.Mark) []byte {
	return wire.AppendOffset(binary.LittleEndian.AppendUint32(nil, m.Epoch), m.Offset)
}

func decodeMark(b []byte) (ext.Mark, error) {
	if len(b) != 12 || wire.ReadOffset(b[4:]) < 0 {
		return ext.Mark{}, wire.Malformed("mark of %d bytes", len(b))
	}
	return ext.Mark{Epoch: binary.LittleEndian.Uint32(b), Offset: wire.ReadOffset(b[4:])}, nil
}

func (h extHost) Resume(ctx context.Context, p ext.Partition, m ext.Mark) (ext.Mark, error) {
	response, err := h.Call(ctx, ext.Request{To: p, Feature: featureResume, Body: encodeMark(m), Idempotent: true})
	if err != nil {
		return m, readError(err)
	}
	return decodeMark(response)
}

func (r *replica) serveResume(request []byte) ([]byte, error) {
	m, err := decodeMark(request)
	if err != nil {
		return nil, err
	}
	term, err := r.activeTerm()
	if err != nil {
		return nil, err
	}
	if epoch := ext.EpochOf(term); epoch != m.Epoch {
		if m.Offset, err = r.part.resume(m); err != nil {
			return nil, readError(wire.WithoutOutcome(err))
		}
		m.Epoch = epoch
	}
	return encodeMark(m), nil
}

// resume returns the lower of m.Offset and the offset at which m's epoch ended. If
// that was trimmed, unread records may be gone, and the result is out of range.
func (p *Partition) resume(m ext.Mark) (storage.Offset, error) {
	first, end, err := p.bounds()
	log := p.group.Log()
	start := log.Start()
	if err != nil || ext.EpochOf(start.Term) > m.Epoch {
		return min(m.Offset, max(first-1, 0)), err
	}
	lo, hi := start.Offset, min(m.Offset, end)
	for lo < hi {
		read, err := log.ReadAt(lo+(hi-lo)/2, 1, nil)
		if err != nil {
			return 0, err
		}
		switch f := firstData(read.Frames); {
		case f == nil:
			return 0, corrupt("no records in [%d, %d)", lo, hi)
		case ext.EpochOf(f.Term) > m.Epoch:
			hi = f.BaseOffset
		default:
			lo = f.NextOffset()
		}
	}
	return hi, nil
}
