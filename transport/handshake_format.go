package transport

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/stelelog/stele/internal/codec"
)

// A connection starts with handshake messages, the dialer's first. All integers are
// little-endian. The header has the same layout in every protocol version, so that any two
// versions can at least reject each other.
//
//	 0          4        5        6      7      8        10       14
//	+----------+--------+--------+------+------+--------+--------+-----------+
//	| F5 53 54 | newest | oldest | kind | lane | length | crc32c | body      |
//	|       4C | u8     | u8     | u8   | u8   | u16    | u32    | length B  |
//	+----------+--------+--------+------+------+--------+--------+-----------+
//
//	newest, oldest   protocol versions that the sender supports; both sides use
//	                 the smaller newest, unless it is below either oldest
//	kind             see below
//	lane             0 control, 1 append, 2 bulk, 3 calls, 4 stream
//	crc32c           Castagnoli, over bytes 0 to 9 and the body
//
// The kinds are:
//
//	kind            from        body
//	1 hello         dialer      its identity; with a join secret, a MAC (32 B)
//	2 welcome       acceptor    its identity; with a join secret, a MAC (32 B)
//	3 refuse        acceptor    a Refusal u8, instead of any response
//	4 knock         dialer      nonce, 32 B
//	5 challenge     acceptor    nonce, 32 B
//	6 proof         dialer      MAC, 32 B
//	7 counterproof  acceptor    MAC, 32 B
//
// Without a join secret, the handshake is only hello and welcome. With one, kinds 4 to 7 come
// first, in order; see secret.go. All messages of the connection must then have the same lane,
// and all from one side the same versions. A peer that sends no valid handshake message gets no
// response.
//
// Version 2 has the same messages and frames as version 1. It adds a TLS 1.3 session, in which the
// dialer is the client, right after the challenge:
//
//	 0         46
//	+---------+---------------+-------------------------------------+
//	| knock   | TLS handshake | TLS records: proof, hello, frames   |  dialer
//	+---------+---------------+-------------------------------------+
//
//	 0           46
//	+-----------+---------------+--------------------------------------------+
//	| challenge | TLS handshake | TLS records: counterproof, welcome, frames |  acceptor
//	+-----------+---------------+--------------------------------------------+
//
// A side offers version 2 only if it has a join secret and the connection has no TLS of the
// transport yet; see secret_tls.go. It then refuses a peer that offers only version 1.
//
// An identity is
//
//	 0            16       24       32        40
//	+------------+--------+--------+---------+---------+--------+---------+
//	| cluster id | node   | epoch  | process | cluster | name   | address |
//	| 16 B       | u64    | u64    | u64     | u8 + B  | u8 + B | u8 + B  |
//	+------------+--------+--------+---------+---------+--------+---------+

const (
	baseVersion       = 1 // every side supports it
	encryptingVersion = 2

	handshakeHeaderSize = 14
	// maxHandshakeBody is the size of an identity (40 fixed bytes and three short strings) plus
	// a MAC.
	maxHandshakeBody = 40 + 3*256 + macSize
)

var magic = [4]byte{0xf5, 'S', 'T', 'L'}

type handshakeKind uint8

const (
	msgHello handshakeKind = iota + 1
	msgWelcome
	msgRefuse
	msgKnock
	msgChallenge
	msgProof
	msgCounterproof
	numHandshakeKinds
)

// lane is the kind of traffic on a connection: one Class, calls, or one stream.
type lane uint8

const (
	laneCalls  = lane(NumClasses)
	laneStream = laneCalls + 1
	numLanes   = laneStream + 1
)

func (l lane) String() string {
	switch l {
	case laneCalls:
		return "calls"
	case laneStream:
		return "stream"
	}
	return Class(l).String()
}

// handshakeHeader is the decoded header of a handshake message.
type handshakeHeader struct {
	newest, oldest uint8
	kind           handshakeKind
	lane           lane
	length         int
	crc            uint32
	raw            [handshakeHeaderSize]byte
}

// compatible reports whether the sender supports the version that this side always offers.
func (g handshakeHeader) compatible() bool {
	return g.oldest <= baseVersion && g.newest >= baseVersion
}

// appendHandshake appends a message of a side that offers the versions up to newest.
func appendHandshake(dst []byte, newest uint8, kind handshakeKind, l lane, body []byte) []byte {
	start := len(dst)
	dst = append(dst, magic[:]...)
	dst = append(dst, newest, baseVersion, byte(kind), byte(l))
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(body)))
	sum := codec.UpdateChecksum(codec.Checksum(dst[start:]), body)
	dst = binary.LittleEndian.AppendUint32(dst, sum)
	return append(dst, body...)
}

// parseHandshakeHeader validates a header before any memory is allocated for an unauthenticated
// peer's body.
func parseHandshakeHeader(h [handshakeHeaderSize]byte) (handshakeHeader, error) {
	if [4]byte(h[:]) != magic {
		return handshakeHeader{}, errMagic
	}

	g := handshakeHeader{
		newest: h[4],
		oldest: h[5],
		kind:   handshakeKind(h[6]),
		lane:   lane(h[7]),
		length: int(binary.LittleEndian.Uint16(h[8:])),
		crc:    binary.LittleEndian.Uint32(h[10:]),
		raw:    h,
	}

	switch {
	case g.oldest > g.newest:
		return g, fmt.Errorf("%w: versions %d to %d", errFormat, g.oldest, g.newest)
	case !g.compatible():
		return g, nil // other versions may define the remaining fields differently
	case g.kind == 0 || g.kind >= numHandshakeKinds:
		return g, fmt.Errorf("%w: handshake message kind %d", errFormat, g.kind)
	case g.lane >= numLanes:
		return g, fmt.Errorf("%w: connection type %d", errFormat, g.lane)
	case g.length > maxHandshakeBody:
		return g, fmt.Errorf("%w: handshake message of %d bytes, at most %d", errFormat, g.length, maxHandshakeBody)
	}
	return g, nil
}

// readHandshake reads one handshake message. If the versions are incompatible, it does not read
// the body.
func readHandshake(r io.Reader) (handshakeHeader, []byte, error) {
	var h [handshakeHeaderSize]byte
	// Read the magic first, to reject other protocols without waiting for a full header.
	if _, err := io.ReadFull(r, h[:len(magic)]); err != nil {
		return handshakeHeader{}, nil, err
	}
	if [4]byte(h[:]) != magic {
		return handshakeHeader{}, nil, errMagic
	}

	if _, err := io.ReadFull(r, h[len(magic):]); err != nil {
		return handshakeHeader{}, nil, err
	}
	g, err := parseHandshakeHeader(h)
	if err != nil || !g.compatible() {
		return g, nil, err
	}

	body := make([]byte, g.length)
	if _, err := io.ReadFull(r, body); err != nil {
		return g, nil, err
	}
	if codec.UpdateChecksum(codec.Checksum(h[:10]), body) != g.crc {
		return g, nil, errChecksum
	}
	return g, body, nil
}

func appendPeer(dst []byte, p Peer) []byte {
	dst = append(dst, p.ClusterID[:]...)
	dst = binary.LittleEndian.AppendUint64(dst, p.Node)
	dst = binary.LittleEndian.AppendUint64(dst, p.Epoch)
	dst = binary.LittleEndian.AppendUint64(dst, p.Process)
	dst = appendShort(dst, p.Cluster)
	dst = appendShort(dst, p.Name)
	return appendShort(dst, p.Addr)
}

func decodePeer(b []byte) (Peer, error) {
	d := newDecoder(b)
	var p Peer
	copy(p.ClusterID[:], d.Take(16))
	p.Node = d.Fixed64()
	p.Epoch = d.Fixed64()
	p.Process = d.Fixed64()
	p.Cluster = d.short()
	p.Name = d.short()
	p.Addr = d.short()
	return p, d.End()
}
