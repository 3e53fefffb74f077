package postponed

import (
	"encoding/binary"
	"errors"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Formats, from cluster version 5, in the notation of package queuestate. A size in parentheses
// is in bytes, and such a number is big-endian. Commands have empty results.
//
//	command   version(1) | op(1) | partition | parks | fields
//	1 put     shelf | [task]
//	2 trim    [shelf | cursor], by rising shelf
//	3 rewind  the same
//	query     version(1) | partition | shelf | cursor | now | max tasks | max bytes
//	response  [task] | due of the next, or 0
//
//	key       't' | partition(4) | shelf(8) | due(8) | offset(8)
//	value     parks | attempts | body
//
// The index is in local keys, which no other replica or release reads. Another layout needs other letters.
//
//	0 | 'i'                                                            the position at which it was complete
//	0 | 't' | partition(4) | shelf(8)                                  due of the cursor at the last trim
//	0 | 't' | partition(4) | shelf(8) | bucket(8) | offset(8) | due(8) nothing
const version = 1

var errMalformed = raftlog.Refused(errors.New("queue: malformed data of postponed tasks"))

type op uint8

const (
	opPut    op = 1
	opTrim   op = 2
	opRewind op = 3
)

type command struct {
	op        op
	partition uint32
	parks     uint64             // the partition's queuestate.State.Parks
	shelves   []queuestate.Shelf // the queues' parts of the store; only ID and Cursor; a put has one
	tasks     []queuestate.Task
}

func (c command) encode() []byte {
	b := codec.AppendUvarints([]byte{version, byte(c.op)}, uint64(c.partition), c.parks)
	if c.op == opPut {
		return queuestate.AppendTasks(codec.AppendUvarints(b, c.shelves[0].ID), c.tasks)
	}
	b = codec.AppendUvarints(b, uint64(len(c.shelves)))
	for _, s := range c.shelves {
		b = s.Cursor.Append(codec.AppendUvarints(b, s.ID))
	}
	return b
}

func readPartition(d *codec.Decoder) uint32 { return uint32(d.UvarintMax(metastore.MaxPartitions)) }

func decodeCommand(b []byte) (command, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	c := command{op: op(d.Byte()), partition: readPartition(&d), parks: d.UvarintMax(1 << 62)}

	switch c.op {
	case opPut:
		c.shelves = []queuestate.Shelf{{ID: d.UvarintMax(c.parks)}}
		c.tasks = queuestate.ReadTasks(&d)
	case opTrim, opRewind:
		for i := range d.CountMax(queuestate.MaxQueues, 3) {
			c.shelves = append(c.shelves, queuestate.Shelf{ID: d.UvarintMax(c.parks), Cursor: queuestate.ReadSlot(&d)})
			if i > 0 && c.shelves[i-1].ID >= c.shelves[i].ID {
				d.Failf("queues are not sorted by ID")
			}
		}
	default:
		d.Failf("operation %d", c.op)
	}
	return c, d.End()
}

// A Query requests a queue's delayed tasks that are due and follow its read cursor.
type Query struct {
	Partition    uint32
	Shelf        queuestate.Shelf
	Now          queuestate.Millis
	Tasks, Bytes int // limits; a task counts with queuestate.BodyOverhead
}

// Encode returns the request.
func (q Query) Encode() []byte {
	b := q.Shelf.Cursor.Append(codec.AppendUvarints([]byte{version}, uint64(q.Partition), q.Shelf.ID))
	return codec.AppendUvarints(b, uint64(q.Now), uint64(q.Tasks), uint64(q.Bytes))
}

func decodeQuery(b []byte) (Query, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	q := Query{
		readPartition(&d), queuestate.Shelf{ID: d.UvarintMax(1 << 62), Cursor: queuestate.ReadSlot(&d)}, queuestate.ReadMillis(&d),
		int(d.UvarintMax(queuestate.MaxUnsettled)), int(d.UvarintMax(16 << 20)),
	}
	return q, d.End()
}

// ReadResponse decodes the response to a Query. next is when the task after them is due,
// or 0 if there is none.
func ReadResponse(b []byte) (tasks []queuestate.Task, next queuestate.Millis, _ error) {
	d := codec.NewDecoder(b, errMalformed)
	tasks = queuestate.ReadTasks(&d)
	next = queuestate.ReadMillis(&d)
	return tasks, next, d.End()
}

func shelfKey(partition uint32, shelf uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32([]byte{'t'}, partition), shelf)
}

func taskKey(partition uint32, shelf uint64, s queuestate.Slot) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(shelfKey(partition, shelf), uint64(s.Due)), uint64(s.Offset))
}

func shelfOf(key []byte) (partition uint32, shelf uint64) {
	return binary.BigEndian.Uint32(key[1:]), binary.BigEndian.Uint64(key[5:])
}

func slotOf(key []byte) queuestate.Slot {
	return queuestate.Slot{
		Due:    queuestate.Millis(binary.BigEndian.Uint64(key[13:])),
		Offset: storage.Offset(binary.BigEndian.Uint64(key[21:])),
	}
}

// afterCursor returns the least key of the tasks that a queue has not read back yet.
func afterCursor(partition uint32, s queuestate.Shelf) []byte {
	return append(taskKey(partition, s.ID, s.Cursor), 0)
}

var indexedKey = pebblestore.LocalKey([]byte{'i'})

// indexKey returns the least key of a shelf's index.
func indexKey(partition uint32, shelf uint64) []byte {
	return pebblestore.LocalKey(shelfKey(partition, shelf))
}

func entryKey(partition uint32, shelf uint64, bucket queuestate.Millis, s queuestate.Slot) []byte {
	key := binary.BigEndian.AppendUint64(indexKey(partition, shelf), uint64(bucket))
	key = binary.BigEndian.AppendUint64(key, uint64(s.Offset))
	return binary.BigEndian.AppendUint64(key, uint64(s.Due))
}

func entryOf(key []byte) (bucket queuestate.Millis, _ queuestate.Slot) {
	return queuestate.Millis(binary.BigEndian.Uint64(key[14:])), queuestate.Slot{
		Offset: storage.Offset(binary.BigEndian.Uint64(key[22:])),
		Due:    queuestate.Millis(binary.BigEndian.Uint64(key[30:])),
	}
}

// firstEntry is like afterCursor for the index.
func firstEntry(partition uint32, s queuestate.Shelf) []byte {
	return entryKey(partition, s.ID, s.Cursor.Due, queuestate.Slot{})
}
