package schedulestate

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Formats, from cluster version 5. A size in parentheses is in bytes, and such a number is
// big-endian. Other numbers are uvarints, and IDs and [lists] start with their length. Times
// are ms of the steady time of package clustertime, or Unix ms plus wallBase.
// Package flat defines records, and package copystate marks.
//
//	command   version(1) | op(1) | fields                             result
//	1 add     now | [id | topic | at | delay | record]                1
//	2 cancel  id                                                      1 if it won, or 0
//	3 fire    now | [topic]                                           1
//	4 settle  discarded(1) | progress                                 1
//	5 rebind  [progress] | [old incarnation(16) | new incarnation(16)]  1
//	6 fire    now | [topic] | wall | [due | serial]                   1    (cluster version 6)
//	7 put     wall | if absent(1) | [id | topic | at | delay | record | rule]  1, or 0 if an ID is taken (same)
//	8 recur   [due | serial | occurrence | next]                      1    (same)
//	9 inherit old incarnation(16) | topic                             1    (cluster version 7)
//	10 recur  as 8, but it notes gaps and delivers in them            1    (same)
//	11 commit wall | [0(1) | id to cancel, or 1(1) | item as in 7]    1    (cluster version 12)
//	12 clear                                                          1    (same)
//	topic     incarnation(16) | partitions
//	progress  incarnation(16) | partition | mark
//
// In commands 7, 8 and 11, wall and the times of a recurring item are plain Unix ms. Its rule is text that
// starts with its length, and is empty for other items.
//
// A malformed command has an empty result. A query is an ID, or empty for the totals:
//
//	response  nothing if the ID is unknown, or incarnation(16) | due | body
//	          waiting | due | delivered | canceled | discarded
//	body      record | rule | last occurrence, unless the rule is empty
//
// The database, and so a snapshot, holds:
//
//	'c' | incarnation(16)                              destination(8)
//	'd' | destination(8)                               topic | records | successor, unless 0
//	'g' | id                                           [from | to]; the gaps of a recurring item, in Unix ms
//	'h'                                                totals | serial | fired | floor due | floor serial |
//	                                                   wall floor due | wall floor serial, unless the rest is 0 |
//	                                                   repeat floor due | repeat floor serial, unless 0
//	'i' | id                                           due(8) | serial(8)
//	'o' | destination(8) | partition(4) | epoch(4) | sequence(8)  record
//	's' | destination(8) | partition(4)                records | floor mark
//	't' | due(8) | serial(8)                           destination | id | body
const version = 1

const (
	// MaxID bounds an ID, in bytes.
	MaxID = 256
	// maxMillis bounds times and delays, so that sums do not overflow.
	maxMillis = 1 << 52
	// wallBase is added to a time of day, from cluster version 6. The timers that follow the wall
	// time thus sort after all others.
	wallBase = 1 << 51
	// repeatBase is added to the next occurrence of a recurring item, whose timers thus sort last.
	repeatBase = 1 << 54
)

// ErrMalformed reports a command or response that cannot be decoded.
var ErrMalformed = raftlog.Refused(errors.New("schedule: malformed data, or data of a newer release"))

type op uint8

const (
	opAdd     op = 1
	opCancel  op = 2
	opFire    op = 3
	opSettle  op = 4
	opRebind  op = 5
	opFireAll op = 6
	opPut     op = 7
	opRecur   op = 8
	opInherit op = 9

	opRecurInGaps op = 10
	opCommit      op = 11
	opClear       op = 12
)

// Removes implements stores.Kind.Removes. Firing does not count: it frees nothing, and the record could no longer be canceled.
func Removes(command []byte) bool {
	if len(command) < 2 {
		return false
	}

	switch op(command[1]) {
	case opCancel, opSettle, opRebind:
		return true
	case opCommit:
		c, malformed := decodeCommand(command)
		return malformed == nil && c.onlyCancels()
	}
	return false
}

// A Topic is a destination topic, with a lower bound of its partition count.
type Topic struct {
	Incarnation storage.Incarnation
	Partitions  uint32
}

// An Item is a record to be scheduled.
type Item struct {
	ID        string // may be empty
	Topic     Topic
	At, Delay uint64 // if Delay is not 0, it counts from the command
	Record    topic.Record

	// A recurring item has an ID and a rule, and its next occurrence as At, in Unix ms.
	Repeat string
	Last   uint64 // the last occurrence, or 0; commands do not carry it
}

// Progress records the stream position up to which a partition has received a scheduler's records.
type Progress struct {
	Incarnation storage.Incarnation
	Partition   uint32
	Through     copystate.Mark
}

// A Move names the topic into which a destination was restored.
type Move struct{ From, To storage.Incarnation }

// A command has the fields that its op uses.
type command struct {
	op        op
	now       uint64
	wall      uint64 // includes wallBase, in a fire command
	named     []slot // ascending; timers to fire whatever their times
	items     []Item
	id        string
	topics    []Topic
	discarded bool
	progress  []Progress
	moves     []Move
	ifAbsent  bool
	advances  []advance
	redirect  redirect
}

// Add returns the command that schedules items.
func Add(items []Item) []byte { return command{op: opAdd, items: items}.encode() }

// Put is like Add, but items may recur, and were prepared at the Unix time now. With ifAbsent, it adds
// nothing if one of their IDs is taken. It needs cluster version 6.
func Put(items []Item, now uint64, ifAbsent bool) []byte {
	return command{op: opPut, items: items, wall: now, ifAbsent: ifAbsent}.encode()
}

// OnWall returns the Item.At that follows the wall time if that is set. It needs cluster version 6.
func OnWall(unixMilli uint64) uint64 { return wallBase + unixMilli }

// Cancel returns the command that removes a record unless it is being delivered.
func Cancel(id string) []byte { return command{op: opCancel, id: id}.encode() }

// Redirect returns the command that addresses a missing topic's records to another topic. It moves only some of
// those that are due, so it must be repeated while HasRecords finds any.
func Redirect(from storage.Incarnation, to Topic) []byte {
	return command{op: opInherit, redirect: redirect{from, to}}.encode()
}

// Rebind returns the command that a restore appends to the scheduler's log. It drops the records
// that the restored topics hold already, and addresses the others to those topics.
func Rebind(delivered []Progress, moves []Move) []byte {
	return command{op: opRebind, progress: delivered, moves: moves}.encode()
}

// ReadResult decodes the result of a command.
func ReadResult(b []byte) (bool, error) {
	d := codec.NewDecoder(b, ErrMalformed)
	ok := d.Bool()
	return ok, d.End()
}

func appendList[T any](b []byte, all []T, each func(T, []byte) []byte) []byte {
	b = codec.AppendUvarints(b, uint64(len(all)))
	for _, v := range all {
		b = each(v, b)
	}
	return b
}

// readList decodes a list whose elements are each at least as large as an incarnation ID.
func readList[T any](d *codec.Decoder, each func(*codec.Decoder) T) (all []T) {
	for n := d.Count(len(storage.Incarnation{})); n > 0 && !d.Failed(); n-- {
		all = append(all, each(d))
	}
	return all
}

func (t Topic) append(b []byte) []byte {
	return codec.AppendUvarints(append(b, t.Incarnation[:]...), uint64(t.Partitions))
}

func readTopic(d *codec.Decoder) (t Topic) {
	d.Fill(t.Incarnation[:])
	if t.Partitions = uint32(d.UvarintMax(metastore.MaxPartitions)); t.Partitions == 0 {
		d.Failf("a topic without partitions")
	}
	return t
}

func (it Item) append(b []byte) []byte {
	return flat.Append(codec.AppendUvarints(it.Topic.append(codec.AppendBytes(b, it.ID)), it.At, it.Delay), &it.Record)
}

func readItem(d *codec.Decoder) Item {
	return Item{
		ID:     d.String(MaxID),
		Topic:  readTopic(d),
		At:     d.UvarintMax(maxMillis),
		Delay:  d.UvarintMax(maxMillis),
		Record: flat.Read(d),
	}
}

func (it Item) appendWithRule(b []byte) []byte { return codec.AppendBytes(it.append(b), it.Repeat) }

func readItemWithRule(d *codec.Decoder) Item {
	it := readItem(d)
	if it.Repeat = d.String(MaxRule); it.Repeat != "" && it.ID == "" {
		d.Failf("a recurring item without an ID")
	}
	return it
}

func (it *Item) body() []byte {
	b := flat.Append(nil, &it.Record)
	if it.Repeat != "" {
		b = codec.AppendUvarints(codec.AppendBytes(b, it.Repeat), it.Last)
	}
	return b
}

// Redeclares reports whether it has the same rule, topic and record as the recurring item old.
func (it *Item) Redeclares(old *Item) bool {
	sameRecord := bytes.Equal(flat.Append(nil, &it.Record), flat.Append(nil, &old.Record))
	return it.Repeat == old.Repeat && it.Topic.Incarnation == old.Topic.Incarnation && sameRecord
}

// readBody decodes a body, which is the rest of d's input.
func (it *Item) readBody(d *codec.Decoder) {
	it.Record = flat.Read(d)
	if d.Len() > 0 {
		it.Repeat = d.String(MaxRule)
		it.Last = d.UvarintMax(maxMillis)
	}
}

func (p Progress) append(b []byte) []byte {
	return p.Through.Append(codec.AppendUvarints(append(b, p.Incarnation[:]...), uint64(p.Partition)))
}

func readProgress(d *codec.Decoder) (p Progress) {
	d.Fill(p.Incarnation[:])
	p.Partition = d.Uvarint32()
	p.Through = copystate.ReadMark(d)
	return p
}

func (m Move) append(b []byte) []byte { return append(append(b, m.From[:]...), m.To[:]...) }

func readMove(d *codec.Decoder) (m Move) {
	d.Fill(m.From[:])
	d.Fill(m.To[:])
	return m
}

func (c command) encode() []byte {
	b := []byte{version, byte(c.op)}
	switch c.op {
	case opAdd:
		return appendList(codec.AppendUvarints(b, c.now), c.items, Item.append)
	case opCancel:
		return codec.AppendBytes(b, c.id)
	case opFire:
		return appendList(codec.AppendUvarints(b, c.now), c.topics, Topic.append)
	case opFireAll:
		b = appendList(codec.AppendUvarints(b, c.now), c.topics, Topic.append)
		appendSlot := func(s slot, b []byte) []byte { return codec.AppendUvarints(b, s.due, s.serial) }
		return appendList(codec.AppendUvarints(b, c.wall), c.named, appendSlot)
	case opPut:
		return appendList(codec.AppendBool(codec.AppendUvarints(b, c.wall), c.ifAbsent), c.items, Item.appendWithRule)
	case opCommit:
		return appendList(codec.AppendUvarints(b, c.wall), c.items, Item.appendToCommit)
	case opClear:
		return b
	case opRecur, opRecurInGaps:
		return appendList(b, c.advances, advance.append)
	case opInherit:
		return c.redirect.append(b)
	case opSettle:
		return c.progress[0].append(codec.AppendBool(b, c.discarded))
	}
	return appendList(appendList(b, c.progress, Progress.append), c.moves, Move.append)
}

func decodeCommand(b []byte) (c command, _ error) {
	d := codec.NewDecoder(b, ErrMalformed)
	d.Version(version)

	switch c.op = op(d.Byte()); c.op {
	case opAdd:
		c.now = d.UvarintMax(maxMillis)
		c.items = readList(&d, readItem)
	case opCancel:
		c.id = d.String(MaxID)
	case opFire:
		c.now = d.UvarintMax(maxMillis)
		c.topics = readList(&d, readTopic)
	case opFireAll:
		c.now = d.UvarintMax(wallBase - horizon)
		c.topics = readList(&d, readTopic)
		c.wall = d.UvarintMax(maxMillis)
		for i := range d.CountMax(fireRecords, 2) {
			c.named = append(c.named, slot{d.UvarintMax(wallBase - 1), d.Uvarint()})
			if i > 0 && c.named[i-1].compare(c.named[i]) >= 0 {
				d.Failf("timers out of order")
			}
		}
	case opPut:
		c.wall = d.UvarintMax(maxMillis)
		c.ifAbsent = d.Bool()
		c.items = readList(&d, readItemWithRule)
	case opCommit:
		c.wall = d.UvarintMax(maxMillis)
		for range d.CountMax(fireRecords, 2) { // each may take a mark
			c.items = append(c.items, readItemOfCommit(&d))
		}
	case opClear:
	case opRecur, opRecurInGaps:
		for range d.CountMax(fireRecords, 4) {
			c.advances = append(c.advances, readAdvance(&d))
		}
	case opSettle:
		c.discarded = d.Bool()
		c.progress = []Progress{readProgress(&d)}
	case opRebind:
		c.progress = readList(&d, readProgress)
		c.moves = readList(&d, readMove)
	case opInherit:
		c.redirect = readRedirect(&d)
	default:
		d.Failf("operation %d", c.op)
	}
	return c, d.End()
}

// Totals count a scheduler's records.
type Totals struct {
	Waiting, Due                   uint64 // now
	Delivered, Canceled, Discarded uint64
}

func (t Totals) append(b []byte) []byte {
	return codec.AppendUvarints(b, t.Waiting, t.Due, t.Delivered, t.Canceled, t.Discarded)
}

func readTotals(d *codec.Decoder) Totals {
	return Totals{d.Uvarint(), d.Uvarint(), d.Uvarint(), d.Uvarint(), d.Uvarint()}
}

// ReadTotals decodes the response to an empty query.
func ReadTotals(b []byte) (Totals, error) {
	d := codec.NewDecoder(b, ErrMalformed)
	t := readTotals(&d)
	return t, d.End()
}

// ReadItem decodes the response to a query for an ID, if that is not empty.
func ReadItem(b []byte) (it Item, _ error) {
	d := codec.NewDecoder(b, ErrMalformed)
	d.Fill(it.Topic.Incarnation[:])
	it.At = d.UvarintMax(math.MaxInt64)
	it.readBody(&d)
	return it, d.End()
}

// The first bytes of keys. A key-value store has these tables beside its own, so no key may be that of one of its rows.
const (
	tableCurrent      = 'c'
	tableDestinations = 'd'
	tableGaps         = 'g'
	tableHeader       = 'h'
	tableIDs          = 'i'
	tableOutbox       = 'o'
	tableStreams      = 's'
	tableTimers       = 't'
)

func currentKey(id storage.Incarnation) []byte { return append([]byte{tableCurrent}, id[:]...) }

func destinationKey(n uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{tableDestinations}, n)
}

func idKey(id string) []byte { return append([]byte{tableIDs}, id...) }

// A slot is the sort key of a timer: its due time, then a serial number.
type slot struct{ due, serial uint64 }

func (s slot) compare(t slot) int {
	return cmp.Or(cmp.Compare(s.due, t.due), cmp.Compare(s.serial, t.serial))
}

// timeOfDay returns when the timer is due in Unix ms, given the lag of steady time.
func (s slot) timeOfDay(lag int64) uint64 {
	if s.recurs() {
		return s.due - repeatBase
	}
	if s.due >= wallBase {
		return s.due - wallBase
	}
	return uint64(max(int64(s.due)+lag, 0))
}

func (s slot) key() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{tableTimers}, s.due), s.serial)
}

func slotOf(key []byte) slot {
	return slot{binary.BigEndian.Uint64(key[1:]), binary.BigEndian.Uint64(key[9:])}
}

// A streamID identifies the stream to a partition of a destination.
type streamID struct {
	destination uint64
	partition   uint32
}

func (sid streamID) key(table byte) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64([]byte{table}, sid.destination), sid.partition)
}

func streamOf(key []byte) streamID {
	return streamID{binary.BigEndian.Uint64(key[1:]), binary.BigEndian.Uint32(key[9:])}
}

func (sid streamID) outboxKey(m copystate.Mark) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(sid.key(tableOutbox), m.Epoch), m.Sequence)
}

func markOf(key []byte) copystate.Mark {
	return copystate.Mark{Epoch: binary.BigEndian.Uint32(key[13:]), Sequence: binary.BigEndian.Uint64(key[17:])}
}
