package lease

import (
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/relay"
)

// Fields are uvarints unless noted. Strings and [lists] start with their length.
//
//	command     version (byte: 1), now, start, [op]
//	op          kind (byte), queue token, token, wait, [item], [definition]
//	item        offset minus the previous one (varint), lease token
//	token       epoch, sequence
//	definition  name, dead-letter topic, id token, generation token, visibility,
//	            max attempts, channel, [epoch, offset]
//
//	state       version (byte: 1), now, tokens issued, revision token, [queue]
//	queue       definition, acked, dead-lettered, removed, next, [record], [failure]
//	record      offset, due, attempts, status, lease token
//	failure     offset, attempts, mark token, rejected (byte)
const (
	version = 1

	maxName       = 255
	maxPartitions = 10_000
	maxMillis     = 1 << 52 // sums do not overflow
)

// AppendUints appends each value as a uvarint.
func AppendUints(b []byte, values ...uint64) []byte {
	for _, v := range values {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

// ReadOffset decodes an offset.
func ReadOffset(d *codec.Decoder) storage.Offset { return storage.Offset(d.UvarintMax(math.MaxInt64)) }

func readMillis(d *codec.Decoder) Millis { return Millis(d.UvarintMax(maxMillis)) }

// Encode returns the bytes for Apply.
func (c Command) Encode() []byte {
	b := AppendUints([]byte{version}, uint64(c.Now), uint64(c.Start), uint64(len(c.Ops)))
	for _, op := range c.Ops {
		b = op.Append(b)
	}
	return b
}

func decodeCommand(b []byte) (Command, error) {
	d := codec.NewDecoder(b, ErrMalformed)
	d.Version(version)
	c := Command{Now: readMillis(&d), Start: ReadOffset(&d)}
	c.Ops = make([]Op, d.Count(8))
	for i := range c.Ops {
		c.Ops[i] = ReadOp(&d)
	}
	return c, d.End()
}

// Append encodes op.
func (op Op) Append(b []byte) []byte {
	b = op.Token.Append(op.Queue.Append(append(b, byte(op.Kind))))
	b = AppendUints(b, uint64(op.Wait), uint64(len(op.Items)))
	var last storage.Offset
	for _, item := range op.Items {
		b = item.Lease.Append(binary.AppendVarint(b, int64(item.Offset-last)))
		last = item.Offset
	}
	return AppendDefinitions(b, op.Definitions)
}

// ReadOp decodes an Op.
func ReadOp(d *codec.Decoder) Op {
	op := Op{Kind: Kind(d.Byte()), Queue: relay.ReadMark(d), Token: relay.ReadMark(d), Wait: readMillis(d)}
	op.Items = make([]Item, d.CountMax(MaxUnsettled, 3))
	var offset storage.Offset
	for i := range op.Items {
		offset += storage.Offset(d.Varint())
		op.Items[i] = Item{offset, relay.ReadMark(d)}
	}
	op.Definitions = ReadDefinitions(d)
	return op
}

// AppendDefinitions encodes a list of definitions.
func AppendDefinitions(b []byte, all []Definition) []byte {
	b = AppendUints(b, uint64(len(all)))
	for _, def := range all {
		b = def.append(b)
	}
	return b
}

// ReadDefinitions decodes a list of definitions.
func ReadDefinitions(d *codec.Decoder) []Definition {
	all := make([]Definition, d.CountMax(MaxQueues, 10))
	for i := range all {
		all[i] = readDefinition(d)
	}
	return all
}

func (def Definition) append(b []byte) []byte {
	b = codec.AppendBytes(codec.AppendBytes(b, def.Name), def.DeadLetter)
	b = def.Generation.Append(def.ID.Append(b))
	b = AppendUints(b, uint64(def.Visibility), uint64(def.MaxAttempts), uint64(def.Channel), uint64(len(def.Starts)))
	for _, m := range def.Starts {
		b = AppendUints(b, uint64(m.Epoch), uint64(m.Offset))
	}
	return b
}

func readDefinition(d *codec.Decoder) (def Definition) {
	def.Name, def.DeadLetter = d.String(maxName), d.String(maxName)
	def.ID, def.Generation = relay.ReadMark(d), relay.ReadMark(d)
	def.Visibility, def.MaxAttempts, def.Channel = readMillis(d), d.Uvarint32(), uint8(d.UvarintMax(MaxQueues-1))
	def.Starts = make([]ext.Mark, d.CountMax(maxPartitions, 2))
	for i := range def.Starts {
		def.Starts[i] = ext.Mark{Epoch: d.Uvarint32(), Offset: ReadOffset(d)}
	}
	return def
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte {
	b = s.Revision.Append(AppendUints(append(b, version), uint64(s.Now), s.issued))
	b = AppendUints(b, uint64(len(s.Queues)))
	for _, q := range s.Queues {
		b = AppendUints(q.append(b), q.Acked, q.DeadLettered, q.Removed, uint64(q.next), uint64(len(q.records)))
		for _, r := range q.records {
			b = r.lease.Append(AppendUints(b, uint64(r.offset), uint64(r.due), uint64(r.attempts), uint64(r.status)))
		}
		b = AppendUints(b, uint64(len(q.Failed)))
		for _, f := range q.Failed {
			b = codec.AppendBool(f.Mark.Append(AppendUints(b, uint64(f.Offset), uint64(f.Attempts))), f.Rejected)
		}
	}
	return b
}

// Decode is an ext.Decoder.
func Decode(data []byte) (ext.Machine, error) {
	if len(data) == 0 {
		return new(State), nil
	}
	d := codec.NewDecoder(data, ErrMalformed)
	d.Version(version)
	s := &State{Now: readMillis(&d), issued: d.Uvarint(), Revision: relay.ReadMark(&d)}
	for range d.CountMax(MaxQueues, 16) {
		s.Queues = append(s.Queues, readQueue(&d))
	}
	return s, d.End()
}

func readQueue(d *codec.Decoder) *Queue {
	q := &Queue{Definition: readDefinition(d), Totals: Totals{d.Uvarint(), d.Uvarint(), d.Uvarint()}, next: ReadOffset(d)}
	for i := range d.CountMax(q.room(), 6) {
		r := record{
			offset: ReadOffset(d), due: Millis(d.Uvarint()), attempts: d.Uvarint32(),
			status: status(d.UvarintMax(uint64(delayed))), lease: relay.ReadMark(d),
		}
		if r.offset >= q.next || i > 0 && r.offset <= q.records[i-1].offset {
			d.Failf("offset %d is out of order", r.offset)
		}
		q.records = append(q.records, r)
	}
	for range d.CountMax(q.room(), 5) {
		q.Failed = append(q.Failed, Failure{Offset: ReadOffset(d), Attempts: d.Uvarint32(), Mark: relay.ReadMark(d), Rejected: d.Bool()})
	}
	q.tidy()
	return q
}
