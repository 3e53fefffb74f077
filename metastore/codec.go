package metastore

import (
	"encoding/binary"
	"errors"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// errMalformed is wrapped by every decoding error.
var errMalformed = errors.New("metastore: malformed")

func appendUint(b []byte, v uint64) []byte { return binary.AppendUvarint(b, v) }

// decoder reads metadata values. It accepts only the canonical encoding of each value, so equal
// states have equal bytes.
type decoder struct{ codec.Decoder }

func newDecoder(b []byte) decoder { return decoder{codec.NewDecoder(b, errMalformed)} }

func (d *decoder) id16() (id [16]byte) {
	d.Fill(id[:])
	return id
}

func appendReplicas(b []byte, ids []raftlog.ReplicaID) []byte {
	b = appendUint(b, uint64(len(ids)))
	for _, id := range ids {
		b = appendUint(b, uint64(id))
	}
	return b
}

func (d *decoder) replicas() []raftlog.ReplicaID {
	n := d.Count(1)
	if n == 0 {
		return nil
	}
	ids := make([]raftlog.ReplicaID, n)
	for i := range ids {
		ids[i] = raftlog.ReplicaID(d.Uvarint())
	}
	return ids
}

func appendConf(b []byte, c raftlog.ConfState) []byte {
	b = appendReplicas(b, c.Voters)
	b = appendReplicas(b, c.Learners)
	b = appendReplicas(b, c.VotersOutgoing)
	b = appendReplicas(b, c.LearnersNext)
	return codec.AppendBool(b, c.AutoLeave)
}

func (d *decoder) conf() (c raftlog.ConfState) {
	c.Voters = d.replicas()
	c.Learners = d.replicas()
	c.VotersOutgoing = d.replicas()
	c.LearnersNext = d.replicas()
	c.AutoLeave = d.Bool()
	return c
}
