package membership

import (
	"bytes"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// Bootstrap on request adds one kind of request to Method. The notation is that of format.go:
//
//	reservation = 1 5 founder:nonce token(16)
//	candidate   = 1 member(1) observer(1) reserving(1) name:str addr:str nonce hash(32) bound:nonce token(16)
const askReserve = 5

// A reservation asks a node to bind itself to a founder. The zero value only requests the response.
type reservation struct {
	founder raftlog.Nonce
	token   [16]byte // from an earlier response; the request has no effect if that has changed
}

// A candidate is a node's response to a reservation.
type candidate struct {
	member    bool // it is, or was, in a cluster
	observer  bool
	reserving bool // an attempt of its own may still create a cluster
	name      string
	addr      string // advertised
	nonce     raftlog.Nonce
	hash      [32]byte      // listHash of its settings
	bound     raftlog.Nonce // State.Bound
	token     [16]byte      // random; changes with each reservation and each restart
}

func isReservation(req []byte) bool { return bytes.HasPrefix(req, []byte{formatVersion, askReserve}) }

func (q reservation) encode() []byte {
	b := append([]byte{formatVersion, askReserve}, q.founder[:]...)
	return append(b, q.token[:]...)
}

func decodeReservation(b []byte) (q reservation, err error) {
	r := newReader(b)
	r.version()
	if kind := r.Byte(); kind != askReserve {
		r.Failf("invalid request kind %d", kind)
	}
	r.Fill(q.founder[:])
	r.Fill(q.token[:])
	return q, r.End()
}

func (c candidate) encode() []byte {
	b := []byte{formatVersion, flagOf(c.member), flagOf(c.observer), flagOf(c.reserving)}
	b = codec.AppendBytes(b, c.name)
	b = codec.AppendBytes(b, c.addr)
	b = append(b, c.nonce[:]...)
	b = append(b, c.hash[:]...)
	b = append(b, c.bound[:]...)
	return append(b, c.token[:]...)
}

func decodeCandidate(b []byte) (c candidate, err error) {
	r := newReader(b)
	r.version()
	c.member = r.Bool()
	c.observer = r.Bool()
	c.reserving = r.Bool()
	c.name = r.string()
	c.addr = r.string()
	r.Fill(c.nonce[:])
	r.Fill(c.hash[:])
	r.Fill(c.bound[:])
	r.Fill(c.token[:])
	return c, r.End()
}
