package topic

import (
	"context"
	"encoding/binary"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/request"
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
		return m, request.ReadError(err)
	}
	return decodeMark(response)
}

func (r *replica) serveResume(req []byte) ([]byte, error) {
	m, err := decodeMark(req)
	if err != nil {
		return nil, err
	}
	term, err := r.activeTerm()
	if err != nil {
		return nil, err
	}
	if epoch := ext.EpochOf(term); epoch != m.Epoch {
		if m.Offset, err = r.part.Resume(m); err != nil {
			return nil, request.ReadError(wire.WithoutOutcome(err))
		}
		m.Epoch = epoch
	}
	return encodeMark(m), nil
}
