package access

import (
	"encoding/binary"
	"errors"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// BrokerMethod is the call that returns a node's Report. It needs cluster version 4, and
// its request is empty. A size in parentheses is in bytes, and other numbers are
// uvarints:
//
//	response   version(1) | address length | address | count | count × (group | term)
const BrokerMethod = "topic.broker"

const (
	version = 1
	// MaxAddr bounds Report.Addr, in bytes.
	MaxAddr = 300
)

var errMalformed = errors.New("malformed broker report")

// Encode returns the encoding of r.
func (r Report) Encode() []byte {
	b := binary.AppendUvarint(codec.AppendBytes([]byte{version}, r.Addr), uint64(len(r.Leads)))
	for _, l := range r.Leads {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(l.Group)), uint64(l.Term))
	}
	return b
}

// DecodeReport reverses Report.Encode.
func DecodeReport(b []byte) (r Report, err error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	r.Addr = d.String(MaxAddr)
	for n := d.Count(2); n > 0 && !d.Failed(); n-- {
		r.Leads = append(r.Leads, Lead{storage.GroupID(d.Uvarint()), storage.Term(d.Uvarint())})
	}
	return r, d.End()
}
