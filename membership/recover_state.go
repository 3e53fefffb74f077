package membership

import (
	"encoding/binary"

	"github.com/stelelog/stele/internal/codec"
)

// Recovered is a node's identity after a forced recovery: the same node ID, with a new epoch
// and possibly a new metadata replica. Members lists the surviving nodes, so that the node can
// reach them before it has metadata.
type Recovered struct {
	Plan [16]byte // ID of the RecoveryPlan
	Joined
	Members []Reached
}

func appendRecovered(b []byte, r *Recovered) []byte {
	b = appendJoined(append(b, r.Plan[:]...), &r.Joined)
	b = binary.AppendUvarint(b, uint64(len(r.Members)))
	for _, m := range r.Members {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(m.Node)), uint64(m.Replica))
		b = codec.AppendBytes(codec.AppendBytes(b, m.Name), m.Addr)
	}
	return b
}

func (r *reader) recovered() *Recovered {
	var to Recovered
	r.Fill(to.Plan[:])
	to.Joined = *r.joined()
	for range r.CountMax(maxReached, minReached) {
		to.Members = append(to.Members, r.reached())
	}
	if to.Epoch == 0 {
		r.Failf("recovered to epoch 0")
	}
	return &to
}
