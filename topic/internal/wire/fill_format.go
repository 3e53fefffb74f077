package wire

import (
	"encoding/binary"
	"io"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A fill is how a replica gets a log that its leader has no longer from the
// beginning, or whose beginning it never had: a copy of another replica's, up to
// what that one has applied, over a stream "topic.fill". Integers are
// little-endian, but for those marked v, which are unsigned varints. The one that
// is to be filled asks, in 50 bytes:
//
//	offset size
//	     0    4  crc32c        of [4, 50)
//	     4    1  version       1
//	     5    1  0
//	     6   16  incarnation   of the topic
//	    22    4  partition
//	    26    8  group
//	    34    8  replica       the one that asks
//	    42    8  next          the first entry that it wants; 0: it has none yet
//
// and is answered in messages:
//
//	     0    4  crc32c        of [4, 9+length)
//	     4    1  kind
//	     5    4  length
//	     9       body
//
//	kind        body
//	1 refused   the response of a call that failed (topic/wire_errors.go); nothing follows
//	2 cut       replica v, term v (of the sender, in raft), start index v, start
//	            term v, start offset v, last index v, last term v, next offset v,
//	            side file v (index; 0: none), first v (entry that follows), and the
//	            configuration as of exactly the last index: four lists (voters,
//	            learners, outgoing voters, next learners), each a count v and as
//	            many replicas v, and a byte, 1 if it leaves by itself
//	3 frames    whole frames of the log, as storage writes them
//	4 state     a part of the side file's data
//	5 end       nothing
//
// in the order cut, frames up to the last index, state, end. The frames have
// checksums of their own, which the staged log verifies with group, index, term
// and offset of each. Who was interrupted asks again for what is missing, here or
// of another replica: the entries up to a replica's applied index are the same
// everywhere, so parts from several senders make one log.
const (
	MethodFill = "topic.fill"

	fillVersion     = 1
	FillRequestSize = 50
	fillHead        = 9

	FillRefused byte = 1
	FillIsCut   byte = 2
	FillFrames  byte = 3
	FillState   byte = 4
	FillEnd     byte = 5

	// FillChunk is about how much a message with frames holds. One that is larger
	// than that travels alone.
	FillChunk = 256 << 10
	// maxFillBody bounds what a receiver takes in at once.
	maxFillBody = storage.MaxFramePayload + 1<<10
	// maxFillConf bounds each list of a configuration.
	maxFillConf = 64
)

// FillRequest asks for a log.
type FillRequest struct {
	Address
	Group   storage.GroupID
	Replica storage.ReplicaID
	Next    storage.Index
}

func (q FillRequest) Encode() []byte {
	b := make([]byte, 6, FillRequestSize)
	b[4] = fillVersion
	b = append(b, q.Incarnation[:]...)
	b = binary.LittleEndian.AppendUint32(b, q.Partition)
	b = binary.LittleEndian.AppendUint64(b, uint64(q.Group))
	b = binary.LittleEndian.AppendUint64(b, uint64(q.Replica))
	b = binary.LittleEndian.AppendUint64(b, uint64(q.Next))
	binary.LittleEndian.PutUint32(b, codec.Checksum(b[4:]))
	return b
}

func DecodeFillRequest(b []byte) (q FillRequest, err error) {
	switch {
	case len(b) != FillRequestSize:
		return q, Malformed("fill of %d bytes", len(b))
	case binary.LittleEndian.Uint32(b) != codec.Checksum(b[4:]):
		return q, Malformed("fill whose checksum differs")
	case b[4] != fillVersion || b[5] != 0:
		return q, Malformed("fill of version %d.%d, this build knows %d", b[4], b[5], fillVersion)
	}
	copy(q.Incarnation[:], b[6:])
	q.Partition = binary.LittleEndian.Uint32(b[22:])
	q.Group = storage.GroupID(binary.LittleEndian.Uint64(b[26:]))
	q.Replica = storage.ReplicaID(binary.LittleEndian.Uint64(b[34:]))
	q.Next = storage.Index(binary.LittleEndian.Uint64(b[42:]))
	return q, nil
}

// FillCut is what a sender has.
type FillCut struct {
	Replica storage.ReplicaID
	Term    storage.Term
	Start   storage.LogStart
	Last    storage.Index
	LastIn  storage.Term // term of last
	Next    storage.Offset
	Aux     storage.Index
	First   storage.Index
	Conf    storage.ConfState // as of last
}

func (c *FillCut) Encode() []byte {
	var b []byte
	for _, v := range [...]uint64{
		uint64(c.Replica), uint64(c.Term), uint64(c.Start.Index), uint64(c.Start.Term), uint64(c.Start.Offset),
		uint64(c.Last), uint64(c.LastIn), uint64(c.Next), uint64(c.Aux), uint64(c.First),
	} {
		b = binary.AppendUvarint(b, v)
	}
	for _, list := range [...][]storage.ReplicaID{c.Conf.Voters, c.Conf.Learners, c.Conf.VotersOutgoing, c.Conf.LearnersNext} {
		b = binary.AppendUvarint(b, uint64(len(list)))
		for _, r := range list {
			b = binary.AppendUvarint(b, uint64(r))
		}
	}
	if c.Conf.AutoLeave {
		return append(b, 1)
	}
	return append(b, 0)
}

func DecodeFillCut(b []byte) (FillCut, error) {
	in := codec.NewLenientDecoder(b, raftlog.ErrRefused)
	offset := func() storage.Offset { return storage.Offset(in.UvarintMax(math.MaxInt64)) }
	c := FillCut{
		Replica: storage.ReplicaID(in.Uvarint()), Term: storage.Term(in.Uvarint()),
		Start: storage.LogStart{Index: storage.Index(in.Uvarint()), Term: storage.Term(in.Uvarint()), Offset: offset()},
		Last:  storage.Index(in.Uvarint()), LastIn: storage.Term(in.Uvarint()), Next: offset(),
		Aux: storage.Index(in.Uvarint()), First: storage.Index(in.Uvarint()),
	}
	for _, list := range [...]*[]storage.ReplicaID{&c.Conf.Voters, &c.Conf.Learners, &c.Conf.VotersOutgoing, &c.Conf.LearnersNext} {
		for range in.UvarintMax(maxFillConf) {
			*list = append(*list, storage.ReplicaID(in.Uvarint()))
		}
	}
	c.Conf.AutoLeave = in.UvarintMax(1) == 1
	switch {
	case in.Failed() || in.Len() != 0:
		return c, Malformed("the cut of a fill of %d bytes", len(b))
	case c.Last < c.Start.Index || c.LastIn < c.Start.Term || c.Term < c.LastIn || c.Next < c.Start.Offset ||
		c.Aux > c.Last || c.First <= c.Start.Index || c.First > c.Last+1:
		return c, Malformed("a fill of entries %d to %d of a log of entries %d to %d", c.First, c.Last, c.Start.Index+1, c.Last)
	}
	return c, nil
}

// WriteFill writes one message.
func WriteFill(w io.Writer, kind byte, body []byte) error {
	head := make([]byte, fillHead)
	head[4] = kind
	binary.LittleEndian.PutUint32(head[5:], uint32(len(body)))
	crc := codec.UpdateChecksum(codec.Checksum(head[4:]), body)
	binary.LittleEndian.PutUint32(head, crc)
	if _, err := w.Write(head); err != nil {
		return err
	}
	if len(body) == 0 {
		return nil
	}
	_, err := w.Write(body)
	return err
}

// ReadFill reads one message into buf, which is grown as far as bytes come.
func ReadFill(r io.Reader, buf []byte) (kind byte, body []byte, err error) {
	var head [fillHead]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, buf, err
	}
	length := int(binary.LittleEndian.Uint32(head[5:]))
	if kind = head[4]; kind < FillRefused || kind > FillEnd || length < 0 || length > maxFillBody {
		return 0, buf, Malformed("a fill's message of kind %d and %d bytes", kind, length)
	}
	body = buf[:0]
	for len(body) < length {
		at := len(body)
		part := min(length-at, max(FillChunk, cap(body)-at))
		body = append(body, make([]byte, part)...)
		if _, err := io.ReadFull(r, body[at:]); err != nil {
			return 0, body, err
		}
	}
	crc := codec.UpdateChecksum(codec.Checksum(head[4:]), body)
	if crc != binary.LittleEndian.Uint32(head[:]) {
		return 0, body, Malformed("a fill's message whose checksum differs")
	}
	return kind, body, nil
}

// A replica of whose log some is damaged gets those entries from another replica,
// over a stream "topic.frames". It asks with the 50 bytes of a fill's request, where
// next is the first entry that it wants, and is answered by one message of a fill:
// 3, frames, from that entry on and at least one, or 1, refused. Of
// the metadata's log it asks with incarnation and partition zero (repair/scrub_metadata.go).
const MethodFrames = "topic.frames"

// Another replica is asked for a side file over a stream "topic.aside", with the 50 bytes of a fill's
// request, where next is the entry of the side file. It answers with messages of a fill:
// 4, state, as many as it takes, and 5, end; or 1, refused. It has
// the file until it has a newer one, and a checkpoint after that.
const MethodAside = "topic.aside"
