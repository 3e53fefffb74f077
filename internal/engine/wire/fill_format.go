package wire

import (
	"encoding/binary"
	"io"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A fill is a log copy, for a new replica or one whose leader has trimmed the entries it needs.
// Another replica sends its log up to its applied index on a topic.fill stream. Integers are
// little-endian, except those marked v, which are unsigned varints. The request is 50 bytes:
//
//	offset size
//	     0    4  crc32c        of [4, 50)
//	     4    1  version       1
//	     5    1  0
//	     6   16  incarnation   of the topic
//	    22    4  partition
//	    26    8  group
//	    34    8  replica       the requester
//	    42    8  next          the first entry wanted; 0 if it has none yet
//
// The response is a sequence of messages:
//
//	     0    4  crc32c        of [4, 9+length)
//	     4    1  kind
//	     5    4  length
//	     9       body
//
//	kind        body
//	1 refused   an error response (see request/error_format.go); nothing follows
//	2 cut       replica v, term v (of the sender, in raft), start index v, start
//	            term v, start offset v, last index v, last term v, next offset v,
//	            snapshot index v (0: none), first v (entry that follows), and the
//	            configuration at the last index: four lists (voters, learners,
//	            outgoing voters, next learners), each a count v and as many
//	            replicas v, and an auto-leave byte
//	3 frames    whole frames of the log, as storage writes them
//	4 state     a part of the state snapshot
//	5 end       nothing
//
// The order is cut, frames up to the last index, state, end. The receiver verifies each frame's
// checksum, group, index, term and offset. An interrupted copy can resume from any replica,
// because applied entries are the same on all of them.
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

	// FillChunk is the approximate size of a message of log frames. A larger frame is sent alone.
	FillChunk = 256 << 10
	// maxFillBody bounds the body of a message.
	maxFillBody = storage.MaxFramePayload + 1<<10
	// maxFillConf bounds each list of a configuration.
	maxFillConf = 64
)

// FillRequest requests a log copy, a range of frames or a snapshot.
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
		return q, Malformed("log copy request of %d bytes", len(b))
	case binary.LittleEndian.Uint32(b) != codec.Checksum(b[4:]):
		return q, Malformed("log copy request with a bad checksum")
	case b[4] != fillVersion || b[5] != 0:
		return q, Malformed("log copy request of version %d.%d, this build knows %d", b[4], b[5], fillVersion)
	}
	copy(q.Incarnation[:], b[6:])
	q.Partition = binary.LittleEndian.Uint32(b[22:])
	q.Group = storage.GroupID(binary.LittleEndian.Uint64(b[26:]))
	q.Replica = storage.ReplicaID(binary.LittleEndian.Uint64(b[34:]))
	q.Next = storage.Index(binary.LittleEndian.Uint64(b[42:]))
	return q, nil
}

// FillCut is the header of a log copy. It describes the log that a sender is about to send.
type FillCut struct {
	Replica storage.ReplicaID
	Term    storage.Term
	Start   storage.LogStart
	Last    storage.Index
	LastIn  storage.Term // term of Last
	Next    storage.Offset
	Aux     storage.Index
	First   storage.Index
	Conf    storage.ConfState // as of Last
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
		Replica: storage.ReplicaID(in.Uvarint()),
		Term:    storage.Term(in.Uvarint()),
		Start:   storage.LogStart{Index: storage.Index(in.Uvarint()), Term: storage.Term(in.Uvarint()), Offset: offset()},
		Last:    storage.Index(in.Uvarint()),
		LastIn:  storage.Term(in.Uvarint()),
		Next:    offset(),
		Aux:     storage.Index(in.Uvarint()),
		First:   storage.Index(in.Uvarint()),
	}

	for _, list := range [...]*[]storage.ReplicaID{&c.Conf.Voters, &c.Conf.Learners, &c.Conf.VotersOutgoing, &c.Conf.LearnersNext} {
		for range in.UvarintMax(maxFillConf) {
			*list = append(*list, storage.ReplicaID(in.Uvarint()))
		}
	}
	c.Conf.AutoLeave = in.UvarintMax(1) == 1

	switch {
	case in.Failed() || in.Len() != 0:
		return c, Malformed("log copy header of %d bytes", len(b))
	case c.Last < c.Start.Index || c.LastIn < c.Start.Term || c.Term < c.LastIn || c.Next < c.Start.Offset ||
		c.Aux > c.Last || c.First <= c.Start.Index || c.First > c.Last+1:
		return c, Malformed("log copy of entries %d to %d from a log of entries %d to %d", c.First, c.Last, c.Start.Index+1, c.Last)
	}
	return c, nil
}

// WriteFill writes one message of a log copy or repair stream.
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

// ReadFill reads one message of a log copy or repair stream into buf. It grows buf only as bytes
// arrive.
func ReadFill(r io.Reader, buf []byte) (kind byte, body []byte, err error) {
	var head [fillHead]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, buf, err
	}
	length := int(binary.LittleEndian.Uint32(head[5:]))
	if kind = head[4]; kind < FillRefused || kind > FillEnd || length < 0 || length > maxFillBody {
		return 0, buf, Malformed("log copy message of kind %d and %d bytes", kind, length)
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
		return 0, body, Malformed("log copy message with a bad checksum")
	}
	return kind, body, nil
}

// MethodFrames is the stream that fetches entries to repair a corrupt log. The request is a
// FillRequest whose Next is the first entry wanted. The response is one message: FillFrames
// with at least one frame, or FillRefused. The zero address selects the metadata log.
const MethodFrames = "topic.frames"

// MethodAside is the stream that fetches a state snapshot. The request is a FillRequest whose
// Next is the snapshot's index. The response is FillState messages and FillEnd, or FillRefused.
// A replica keeps a snapshot until the checkpoint after a newer one.
const MethodAside = "topic.aside"
