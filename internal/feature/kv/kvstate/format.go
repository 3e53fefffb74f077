package kvstate

import (
	"encoding/binary"
	"errors"
	"math"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
)

// Integers are uvarints unless their size is given. Strings and lists begin with their length.
// Times and durations are milliseconds. A stored expiry is in the steady time of package
// clustertime, and one in a response is a Unix time.
//
//	command   version(1) | type(1) | history bytes | ops | for types 4 and 6, a time | for type 5, first | end
//	op        action(1) | conditional(1) | revision | TTL | key | value
//	request   version(1) | type(1) | first | end | limit | after | wait | for types 5 and 10, keys
//	response  status(1) | revision | index | items
//	item      action(1) | revision | expiry | key | value
//
// From cluster version 8, types 1 and 5 may have the bit 0x80, for Command.Checked. A time then ends the command.
//
// From cluster version 12, type 1 may have the bit 0x40. A command of package schedulestate then follows all
// else, as it does in type 7. Type 1 has a claim in place of the history bytes, which older releases ignore:
//
//	claim     owner << 26 | number << 10 | patience
//	target    incarnation(16) | partition(4)
//
// From cluster version 13, type 1 may have ops of further actions, whose value is an argument. The numbers of an
// addition are signed varints. A digest begins the SHA-256 of each key of the range and its revision, in key order.
// A request of type 14 ends with keys and listings.
//
//	addition  by | least
//	range     first | end | hides handled keys(1) | count | digest(16)
//	listing   type(1) | first | end | limit
//
// A command's result is a response, or for type 7 the scheduler's. Once the store has had a command for its
// scheduler, the database has the keys of package schedulestate, one of which is 'h' alone. Its own keys are:
//
//	'a'                    version(1) | revision | time; from cluster version 7
//	'h' | revision(8)      the items of a change
//	'k' | key              an item, without its key
//	'm'                    version(1) | revision | keys | floor | next expiry |
//	                       history bytes | unmarked bytes | marks | ends
//	'v'                    13(1), once a commit with an op of that cluster version has succeeded
//	'x' | expiry(8) | key  nothing
const version = 1

// Limits of a command. They are part of the format.
const (
	MaxKey     = 4 << 10
	MaxValue   = 1 << 20
	MaxOps     = 1024
	MaxBytes   = 4 << 20 // of all keys and values
	MaxTTL     = 10 * 365 * 24 * time.Hour
	MinHistory = 1 << 10
	MaxHistory = 1 << 40
	MaxDeleted = 10_000 // keys in one CommandDeleteRange
)

// Limits of a request.
const (
	MaxLimit = 10_000
	MaxWait  = 5 * time.Second
)

var errMalformed = errors.New("kv: malformed data")

// An Action is what an op does, or what a change did to a key.
type Action uint8

// The actions. An op cannot be ActionExpire. A change is ActionPut, ActionDelete or ActionExpire.
const (
	ActionCheck Action = iota
	ActionPut
	ActionDelete
	ActionExpire

	// The other actions need cluster version 13; see decide.go.

	// ActionAdd applies an Addition to the decimal integer in Key, and has the change ActionPut. The key keeps its
	// expiry, and TTL applies only if the key is absent. The commit's result has an item with the sum.
	ActionAdd
	// ActionCheckRange is the condition that a Range is unchanged. Its Key only names a line of turns.go.
	ActionCheckRange
	// ActionMark adds marks to the set in Key, and has no change; see marks.go.
	ActionMark
)

// An Op is a part of an atomic change.
type Op struct {
	Action      Action
	Conditional bool
	Revision    uint64 // that the key must have, or 0 if it must be absent
	TTL         int64  // ms, or 0
	Key         string
	Value       []byte
}

// A CommandType selects the effect of a Command.
type CommandType uint8

// The command types.
const (
	CommandCommit    CommandType = 1 // applies Ops if all their conditions hold
	CommandExpire    CommandType = 2 // deletes keys that are due at the command's time
	CommandConfigure CommandType = 3 // sets HistoryBytes
	// CommandExpireBy deletes keys that are due at Now, and the keys of Ops that still have their
	// Revision. It needs cluster version 6.
	CommandExpireBy CommandType = 4
	// CommandDeleteRange deletes the first keys in [First, End): at most MaxDeleted, and none after
	// MaxBytes of keys and values. The result's Index is their number. With StatusMore, its item has
	// the next key. It needs cluster version 6.
	CommandDeleteRange CommandType = 5
	// CommandAge trims the history up to where the last such command has marked it, and marks its
	// end. It has no effect unless Now is the time of that mark, or 0 without one. It needs cluster
	// version 7.
	CommandAge CommandType = 6
	// CommandSchedule applies Schedule alone. It needs cluster version 12.
	CommandSchedule CommandType = 7
)

const (
	// checkedBit marks the type of a command that is Checked.
	checkedBit = 0x80
	// scheduleBit marks the type of a CommandCommit that has a Schedule.
	scheduleBit = 0x40
)

// schedules reports whether the encoded type is that of a command with a Schedule.
func schedules(kind byte) bool {
	return kind == byte(CommandSchedule) || kind&^checkedBit == byte(CommandCommit)|scheduleBit
}

// A Command is an entry of a store's log.
type Command struct {
	Type         CommandType
	HistoryBytes uint64
	Ops          []Op
	Now          int64
	First, End   string // an empty End is no bound

	// Checked makes a CommandCommit or CommandDeleteRange end with StatusOverdue, and no effect, if its result
	// depends on a key whose TTL has passed at Now. The append time would not do, because a restore may raise it.
	// It needs cluster version 8.
	Checked bool

	// Schedule is a command for the store's scheduler. A CommandCommit applies it if its conditions hold, and its
	// result then has an item for each target of a record that is due, as its key. It needs cluster version 12.
	Schedule []byte
	// Claim is that of a CommandCommit; see turns.go. One without a failed condition ends the claim.
	Claim Claim
}

// Encode returns the command's bytes.
func (c Command) Encode() []byte {
	size := 24 + len(c.Schedule)
	for _, op := range c.Ops {
		size += 24 + len(op.Key) + len(op.Value)
	}

	kind := byte(c.Type)
	if c.Checked {
		kind |= checkedBit
	}
	if c.Type == CommandCommit && c.Schedule != nil {
		kind |= scheduleBit
	}
	argument := c.HistoryBytes
	if c.Type == CommandCommit {
		argument = c.Claim.encode()
	}

	b := codec.AppendUvarints(append(make([]byte, 0, size), version, kind), argument, uint64(len(c.Ops)))
	for _, op := range c.Ops {
		b = codec.AppendUvarints(codec.AppendBool(append(b, byte(op.Action)), op.Conditional), op.Revision, uint64(op.TTL))
		b = codec.AppendBytes(codec.AppendBytes(b, op.Key), op.Value)
	}

	switch c.Type {
	case CommandExpireBy, CommandAge:
		b = codec.AppendUvarints(b, uint64(c.Now))
	case CommandDeleteRange:
		b = codec.AppendBytes(codec.AppendBytes(b, c.First), c.End)
	}
	if c.Checked {
		b = codec.AppendUvarints(b, uint64(c.Now))
	}
	return append(b, c.Schedule...)
}

func decodeCommand(b []byte) (Command, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	c := Command{Type: CommandType(d.Byte()), HistoryBytes: d.UvarintMax(MaxHistory)}
	hasSchedule := schedules(byte(c.Type))
	if hasSchedule {
		c.Type &^= scheduleBit
	}
	if c.Type == CommandCommit|checkedBit || c.Type == CommandDeleteRange|checkedBit {
		c.Type &^= checkedBit
		c.Checked = true
	}
	if c.Type < CommandCommit || c.Type > CommandSchedule || (c.Type == CommandConfigure && c.HistoryBytes < MinHistory) {
		d.Failf("command %d with %d bytes of history", c.Type, c.HistoryBytes)
	}
	if c.Type == CommandCommit {
		c.Claim = decodeClaim(c.HistoryBytes)
		c.HistoryBytes = 0
	}

	c.Ops = make([]Op, d.CountMax(MaxOps, 6))
	for i := range c.Ops {
		op := Op{Action(d.Byte()), d.Bool(), d.Uvarint(), int64(d.UvarintMax(uint64(MaxTTL.Milliseconds()))), d.String(MaxKey), d.Bytes(MaxValue)}
		c.Ops[i] = op
		if op.Key == "" {
			d.Failf("op %d", i)
		}
	}
	checkArguments(&d, c)

	switch c.Type {
	case CommandExpireBy, CommandAge:
		c.Now = int64(d.UvarintMax(math.MaxInt64))
	case CommandDeleteRange:
		c.First = d.String(MaxKey)
		c.End = d.String(MaxKey)
	}
	if c.Checked {
		c.Now = int64(d.UvarintMax(math.MaxInt64))
	}
	if hasSchedule {
		if c.Schedule = d.Rest(); len(c.Schedule) == 0 {
			d.Failf("an empty command for the scheduler")
		}
	}
	return c, d.End()
}

// removes implements stores.Kind.Removes. It allocates nothing for keys, because it sees every command.
func removes(command []byte) bool {
	d := codec.NewDecoder(command, errMalformed)
	d.Version(version)
	kind := d.Byte()
	if plain := CommandType(kind &^ checkedBit); plain != CommandCommit && !schedules(kind) {
		return plain != CommandConfigure
	}

	deletes := false
	d.Uvarint() // history bytes or claim
	for range d.CountMax(MaxOps, 6) {
		switch Action(d.Byte()) {
		case ActionCheck, ActionCheckRange:
		case ActionDelete:
			deletes = true
		default:
			return false
		}

		d.Bool()
		d.Uvarint() // revision
		d.Uvarint() // TTL
		d.Bytes(MaxKey)
		d.Bytes(MaxValue)
	}

	if schedules(kind) {
		return schedulestate.Removes(Unwrap(command))
	}
	return deletes
}

// A RequestType selects what a Request reads.
type RequestType uint8

// The request types.
const (
	RequestRevision RequestType = 1 // Index is 1 if the store has used its scheduler; it has an item if it has the key 'v'
	RequestGet      RequestType = 2 // the key First; Index is 1 if it has a line, as in turns.go
	RequestList     RequestType = 3 // up to Limit keys; Index is 1 if Request.Line has a line
	RequestWatch    RequestType = 4 // whole changes after a revision, waiting for up to Wait
	// RequestGetMany has an item for each of Keys, with revision 0 if the key is absent. It has none,
	// and StatusMore, if their keys and values exceed MaxBytes. It needs cluster version 6.
	// A Limit other than 0 lowers that bound, and is in KiB. A replica may ignore it.
	// With a Limit, a replica may also respond with StatusMore if it would be faster to request each key on its own.
	// Index is 1 if one of the keys has a line.
	RequestGetMany RequestType = 5
	// RequestListKeys is RequestList with empty values. It needs cluster version 9.
	RequestListKeys RequestType = 6
	// RequestIsConfigured has no items, and StatusConflict unless the store's HistoryBytes equals After. It needs
	// cluster version 11.
	RequestIsConfigured RequestType = 7

	// The types from here on need cluster version 12.

	// RequestSchedule passes First to the store's scheduler, and has its response.
	RequestSchedule RequestType = 8
	// RequestArrival waits for up to Wait until the target First has the records that were due at revision After, or
	// until StatusStalled. Revision is one up to which the target has all records, and may be higher or lower.
	RequestArrival RequestType = 9
	// RequestDelivered waits for up to Wait until the topics whose incarnations are Keys, or else all, have the
	// records that were due at revision After. It has StatusMore if they do not.
	RequestDelivered RequestType = 10
	// RequestTurn is RequestGet, once it is the turn of the token After. It has StatusMore if Wait ends first.
	RequestTurn RequestType = 11
	// RequestListBack and RequestListKeysBack are RequestList and RequestListKeys from the last key to the first.
	RequestListBack     RequestType = 12
	RequestListKeysBack RequestType = 13

	// RequestTogether is a RequestGetMany, and reads Lists at the same revision. The items of each page follow those
	// of the keys, and end with an item that has no key, and the page's status as its revision. It has no items, and
	// StatusMore, if they exceed MaxBytes. It needs cluster version 13.
	RequestTogether RequestType = 14
)

// A Request reads the keys in [First, End). An empty End is no bound.
type Request struct {
	Type       RequestType
	First, End string
	Limit      int
	After      uint64
	Wait       time.Duration
	Keys       []string
	Lists      []Request // with only Type, First, End and Limit
}

// lists reports whether r requests a page of keys.
func (r *Request) lists() bool {
	return r.Type == RequestList || r.Type == RequestListKeys || r.Backward()
}

// Backward reports whether r lists keys from the last to the first.
func (r *Request) Backward() bool { return r.Type == RequestListBack || r.Type == RequestListKeysBack }

func (r *Request) hasKeys() bool {
	return r.Type == RequestGetMany || r.Type == RequestDelivered || r.Type == RequestTogether
}

// Encode returns the request's bytes.
func (r Request) Encode() []byte {
	b := append(make([]byte, 0, 24+len(r.First)+len(r.End)), version, byte(r.Type))
	b = codec.AppendBytes(codec.AppendBytes(b, r.First), r.End)
	b = codec.AppendUvarints(b, uint64(r.Limit), r.After, uint64(r.Wait.Milliseconds()))
	if r.hasKeys() {
		b = codec.AppendUvarints(b, uint64(len(r.Keys)))
		for _, key := range r.Keys {
			b = codec.AppendBytes(b, key)
		}
	}

	if r.Type == RequestTogether {
		b = codec.AppendUvarints(b, len(r.Lists))
		for _, list := range r.Lists {
			b = codec.AppendBytes(codec.AppendBytes(append(b, byte(list.Type)), list.First), list.End)
			b = codec.AppendUvarints(b, list.Limit)
		}
	}
	return b
}

func decodeRequest(b []byte) (Request, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	r := readListing(&d)
	r.After = d.Uvarint()
	r.Wait = time.Duration(d.UvarintMax(uint64(MaxWait.Milliseconds()))) * time.Millisecond

	switch {
	case r.Type < RequestRevision || r.Type > RequestTogether:
		d.Failf("request %d", r.Type)
	case r.hasKeys():
		for range d.CountMax(MaxOps, 1) {
			r.Keys = append(r.Keys, d.String(MaxKey))
		}
	}

	if r.Type == RequestTogether {
		for range d.CountMax(MaxOps, 4) {
			list := readListing(&d)
			if !list.lists() {
				d.Failf("listing %d", list.Type)
			}
			r.Lists = append(r.Lists, list)
		}
	}
	return r, d.End()
}

// readListing reads the fields with which every request begins.
func readListing(d *codec.Decoder) Request {
	return Request{
		Type:  RequestType(d.Byte()),
		First: d.String(MaxKey + 1),
		End:   d.String(MaxKey + 1),
		Limit: int(d.UvarintMax(MaxLimit)),
	}
}

// A Status says how a command or request ended, and what the response's Revision is.
type Status uint8

// The statuses.
const (
	StatusOK        Status = iota // Revision is the store's, or the one to continue a watch after
	StatusMore                    // like StatusOK, and there are more keys to list, expire or delete
	StatusConflict                // a condition failed; Revision is that of the key of op Index
	StatusCompacted               // Revision is the oldest that a watch can start after
	StatusUnknown                 // the store never had the requested revision; Revision is its current one
	StatusMalformed
	StatusOverdue // see Command.Checked; the item has the key and its revision
	StatusStalled // see RequestArrival; deliveries to the target have been failing for seconds

	// The ActionAdd of op Index has failed. Revision is 0, and the item has the integer that its key had.
	StatusNotInteger
	StatusOverflow
	StatusBelowBound

	StatusHandled // the store has one of the marks of an ActionMark already

	statusEnd // not a status
)

// A Response answers a command or a request.
type Response struct {
	Status   Status
	Revision uint64
	Index    int
	Items    []Item
}

// An Item is a key's value, or a change of it.
type Item struct {
	Action   Action
	Claimed  bool // not encoded; a reader sets it from the response's Index
	Revision uint64
	Expiry   int64 // Unix ms, or 0
	Key      string
	Value    []byte
}

// Size is about what an item adds to a response.
func (it *Item) Size() int { return 20 + len(it.Key) + len(it.Value) }

func (r Response) encode() []byte {
	size := 16
	for _, it := range r.Items {
		size += len(it.Key) + len(it.Value) + 24
	}
	return appendItems(codec.AppendUvarints(append(make([]byte, 0, size), byte(r.Status)), r.Revision, uint64(r.Index)), r.Items)
}

// DecodeResponse decodes a response, whose values share b.
func DecodeResponse(b []byte) (Response, error) {
	d := codec.NewDecoder(b, errMalformed)
	r := Response{Status(d.Byte()), d.Uvarint(), int(d.UvarintMax(MaxDeleted)), readItems(&d)}
	if r.Status >= statusEnd {
		d.Failf("status %d", r.Status)
	}
	return r, d.End()
}

func appendItem(b []byte, it Item) []byte {
	b = codec.AppendUvarints(append(b, byte(it.Action)), it.Revision, uint64(it.Expiry))
	return codec.AppendBytes(codec.AppendBytes(b, it.Key), it.Value)
}

func appendItems(b []byte, items []Item) []byte {
	b = binary.AppendUvarint(b, uint64(len(items)))
	for _, it := range items {
		b = appendItem(b, it)
	}
	return b
}

func readItem(d *codec.Decoder) Item {
	return Item{Action(d.Byte()), false, d.Uvarint(), int64(d.UvarintMax(math.MaxInt64)), d.String(MaxKey), d.Bytes(MaxValue)}
}

func readItems(d *codec.Decoder) []Item {
	items := make([]Item, d.Count(5))
	for i := range items {
		items[i] = readItem(d)
	}
	return items
}

// The tables of the database.
const (
	tableAge     = 'a'
	tableHistory = 'h'
	tableKeys    = 'k'
	tableMeta    = 'm'
	tableVersion = 'v'
	tableExpiry  = 'x'
)

func itemKey(key string) []byte {
	return append(append(make([]byte, 0, 1+len(key)), tableKeys), key...)
}

// itemsEnd returns the database's bound for the keys below end, or for all if end is empty.
func itemsEnd(end string) []byte {
	if end == "" {
		return []byte{tableKeys + 1}
	}
	return itemKey(end)
}

func historyKey(revision uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{tableHistory}, revision)
}

func expiryKey(expiry int64, key string) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{tableExpiry}, uint64(expiry)), key...)
}

func (m *meta) encode() []byte {
	b := codec.AppendUvarints([]byte{version}, m.revision, m.keys, m.floor, uint64(m.nextExpiry), m.historyBytes, m.unmarked)
	for _, list := range [][]uint64{m.marks, m.ends} {
		b = codec.AppendUvarints(binary.AppendUvarint(b, uint64(len(list))), list...)
	}
	return b
}

func decodeMeta(b []byte) (meta, error) {
	d := codec.NewDecoder(b, errMalformed)
	list := func() (all []uint64) {
		for range d.Count(1) {
			all = append(all, d.Uvarint())
		}
		return all
	}
	d.Version(version)
	m := meta{d.Uvarint(), d.Uvarint(), d.Uvarint(), int64(d.UvarintMax(math.MaxInt64)), d.Uvarint(), d.Uvarint(), list(), list()}
	return m, d.End()
}
