package peers

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// Wire formats of probes and relayed traffic. "v" is an unsigned varint, and "s" a
// string of at most 255 bytes preceded by its length as a varint.
//
// A probe is a call with an empty request. The response is:
//
//	version 1 | responder's node v | disk 1 | count v | node that it can relay to v ... | one 1
//
// disk is 0, or the metastore.Impairment DiskFull or DiskFailing. Without the last byte,
// release 0.13.0 would not watch the responder.
//
// A watch is a call whose request is empty, or the byte 1 if it is to be held; see package quiet. Releases
// up to 0.13.0 ignore the request. The response is empty while the responder runs, and is a probe's
// response once it stops.
//
// Relayed traffic starts with an envelope:
//
//	to the relay     0xF0 | target node v | target address s | method s
//	to the target    0xF1 | target node v | origin | method s
//	origin           node v | epoch v | process v | cluster ID 16 | name s | address s
//
// The target address is set, and the target node 0, only in a join. In a frame, the
// method is empty and the raft frame follows; no raft frame starts with 0xF0 or 0xF1.
// In a call of relayMethod, the request follows. A stream of relayMethod starts with
// the envelope's length, 2 bytes big-endian, and the envelope.
//
// An error of the target's handler returns with relayedCode before its code. Any
// other error is about the relaying itself.
const (
	probeMethod = "link.probe"
	watchMethod = "link.watch"
	heldWatch   = "\x01"
	relayMethod = "link.relay"
	relayedCode = "relayed "

	probeVersion = 1
	toRelay      = 0xF0
	toTarget     = 0xF1
	maxString    = 255
)

var errMalformed = raftlog.Refused(errors.New("stele: malformed relay message"))

type probeReply struct {
	node    raftlog.NodeID
	disk    metastore.Impairment
	reaches []raftlog.NodeID
}

func (r probeReply) encode() []byte {
	b := binary.AppendUvarint([]byte{probeVersion}, uint64(r.node))
	b = binary.AppendUvarint(append(b, byte(r.disk)), uint64(len(r.reaches)))
	for _, node := range r.reaches {
		b = binary.AppendUvarint(b, uint64(node))
	}
	return append(b, 1)
}

// decodeProbeReply ignores trailing bytes, which a later release may add.
func decodeProbeReply(b []byte) (r probeReply, err error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(probeVersion)
	r.node = raftlog.NodeID(d.Uvarint())
	r.disk = metastore.Impairment(d.Byte())
	if r.disk != metastore.NotImpaired && r.disk != metastore.DiskFull && r.disk != metastore.DiskFailing {
		d.Failf("disk state %d", r.disk)
	}
	for range d.Count(1) {
		r.reaches = append(r.reaches, raftlog.NodeID(d.Uvarint()))
	}
	return r, d.Err()
}

type envelope struct {
	hop    byte // toRelay or toTarget
	to     raftlog.NodeID
	addr   string         // toRelay only
	origin transport.Peer // toTarget only; Cluster and User do not travel
	method string
}

func isEnvelope(b []byte) bool { return len(b) > 0 && (b[0] == toRelay || b[0] == toTarget) }

// wrap returns the encoded envelope followed by a copy of body.
func (e envelope) wrap(body []byte) []byte {
	b := binary.AppendUvarint(append(make([]byte, 0, 128+len(body)), e.hop), uint64(e.to))
	o := e.origin
	if e.hop == toTarget {
		for _, v := range []uint64{o.Node, o.Epoch, o.Process} {
			b = binary.AppendUvarint(b, v)
		}
		b = codec.AppendBytes(codec.AppendBytes(append(b, o.ClusterID[:]...), o.Name), o.Addr)
	} else {
		b = codec.AppendBytes(b, e.addr)
	}
	return append(codec.AppendBytes(b, e.method), body...)
}

func unwrap(b []byte) (e envelope, body []byte, err error) {
	if !isEnvelope(b) {
		return e, nil, errMalformed
	}
	d := codec.NewDecoder(b, errMalformed)
	e.hop = d.Byte()
	e.to = raftlog.NodeID(d.Uvarint())
	o := &e.origin
	if e.hop == toTarget {
		o.Node = d.Uvarint()
		o.Epoch = d.Uvarint()
		o.Process = d.Uvarint()
		d.Fill(o.ClusterID[:])
		o.Name = d.String(maxString)
		o.Addr = d.String(maxString)
	} else {
		e.addr = d.String(maxString)
	}
	e.method = d.String(maxString)
	body = d.Rest()
	return e, body, d.Err()
}

func writeEnvelope(w io.Writer, e envelope) error {
	b := e.wrap(nil)
	_, err := w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...))
	return err
}

func readEnvelope(r io.Reader) (e envelope, err error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return e, err
	}
	b := make([]byte, binary.BigEndian.Uint16(size[:]))
	if _, err := io.ReadFull(r, b); err != nil {
		return e, err
	}
	e, _, err = unwrap(b)
	return e, err
}
