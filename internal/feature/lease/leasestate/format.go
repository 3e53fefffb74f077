package leasestate

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
)

// Integers are uvarints unless their size is given. Strings and lists begin with their length.
// Durations are milliseconds.
//
//	command   version(1) | op(1) | name | lease
//	request   version(1) | name | wait
//	response  status(1) | token | value
//	snapshot  version(1) | epoch bias | count | { name | lease }...
//	          after the first OpTick, or if the next line applies: | tick | { age }..., one for each lease
//	          while a lease is broken or has waiters, or if the next line applies: | count | { name }... | count | { name | queue }...
//	          after the first OpRestored: | base
//	queue     call | count | { owner(16) | ticket | called(1) }...
//	lease     owner(16) | token | renewal | TTL | value
//
// A command's result is a response. The optional parts of a snapshot need cluster version 6, and base needs 12.
const version = 1

// These limits are part of the format.
const (
	MaxName   = 512
	MaxValue  = 1 << 10
	MinTTL    = time.Second
	MaxTTL    = 24 * time.Hour
	MaxToken  = 1 << 62 // the largest Token of an OpAdvance
	MaxLeases = 100_000
	MaxWait   = 3 * time.Second

	maxWaiters = 100_000 // in all queues
)

var errMalformed = errors.New("lease: malformed data")

// A Lease is the replicated state of a name that is held.
type Lease struct {
	Owner   [16]byte // random, so that an acquisition can be repeated
	Token   uint64
	Renewal uint64 // revision of the command that last granted or renewed it
	TTL     time.Duration
	Value   []byte

	age    time.Duration // at least this much has passed since the renewal; at most TTL
	broken bool          // it cannot be renewed
}

func appendLease(b []byte, name string, l Lease) []byte {
	b = append(codec.AppendBytes(b, name), l.Owner[:]...)
	for _, v := range []uint64{l.Token, l.Renewal, uint64(l.TTL.Milliseconds())} {
		b = binary.AppendUvarint(b, v)
	}
	return codec.AppendBytes(b, l.Value)
}

func readLease(d *codec.Decoder) (name string, l Lease) {
	name = d.String(MaxName)
	d.Fill(l.Owner[:])
	l.Token = d.Uvarint()
	l.Renewal = d.Uvarint()
	l.TTL = readDuration(d, MaxTTL)
	l.Value = []byte(d.String(MaxValue))
	return name, l
}

func readDuration(d *codec.Decoder, limit time.Duration) time.Duration {
	return time.Duration(d.UvarintMax(uint64(limit.Milliseconds()))) * time.Millisecond
}

// An Op selects the effect of a Command.
type Op uint8

// The operations, and the fields of Lease that they use.
const (
	OpAcquire Op = 1 // grants a free name to Owner with TTL and Value, or renews it if Owner has it
	OpRenew   Op = 2 // renews the lease if it has Token
	OpRelease Op = 3 // frees the name if Owner has it, and ends the wait of Owner
	OpExpire  Op = 4 // frees the name if it was last renewed at Renewal
	OpAdvance Op = 5 // makes later tokens greater than Token
	// OpTick says that TTL has passed since the tick with the revision Renewal, and is ignored unless
	// that is the last one. It needs cluster version 6.
	OpTick Op = 6

	// The rest need cluster version 6 too.

	OpTry    Op = 7  // like OpAcquire, but leaves a free name to its waiters
	OpQueue  Op = 8  // like OpTry, but makes Owner a waiter; Token is its ticket, or 0 for a new one
	OpSkip   Op = 9  // drops the waiters that have not responded to the call with the revision Renewal
	OpBreak  Op = 10 // ends the renewals of the lease if it has Token, or if that is 0
	OpRevoke Op = 11 // like OpBreak, but frees the name

	// OpRestored makes later tokens count from Token, the time of a restore; see tokens.go. It needs cluster version 12.
	OpRestored Op = 12
)

func (o Op) acquires() bool { return o == OpAcquire || o == OpTry || o == OpQueue }

// removes implements stores.Kind.Removes. Ticks count, because they lead to expiries and end with the last lease.
func removes(command []byte) bool {
	ending := []Op{OpRelease, OpExpire, OpTick, OpSkip, OpBreak, OpRevoke}
	return len(command) > 1 && slices.Contains(ending, Op(command[1]))
}

// A Command is an entry in the log of a set of leases.
type Command struct {
	Op   Op
	Name string
	Lease
}

// Encode returns the command's bytes.
func (c Command) Encode() []byte { return appendLease([]byte{version, byte(c.Op)}, c.Name, c.Lease) }

func decodeCommand(b []byte) (c Command, _ error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	c.Op = Op(d.Byte())
	c.Name, c.Lease = readLease(&d)

	tooHigh := (c.Op == OpAdvance && c.Token > MaxToken) || (c.Op == OpRestored && c.Token > maxBase)
	if c.Op < OpAcquire || c.Op > OpRestored || (c.Op.acquires() && c.TTL < MinTTL) || tooHigh {
		d.Failf("operation %d", c.Op)
	}
	return c, d.End()
}

// A Request asks who holds a name, after waiting for up to Wait for it to be freed.
type Request struct {
	Name string
	Wait time.Duration
}

// Encode returns the request's bytes.
func (r Request) Encode() []byte {
	return binary.AppendUvarint(codec.AppendBytes([]byte{version}, r.Name), uint64(r.Wait.Milliseconds()))
}

func decodeRequest(b []byte) (Request, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	r := Request{d.String(MaxName), readDuration(&d, MaxWait)}
	return r, d.End()
}

// A Status is the state of a name after a command or request.
type Status uint8

// The statuses.
const (
	StatusFree    Status = iota
	StatusGranted        // the proposer holds the lease
	StatusHeld
	StatusFull // the name is free, but the set already has MaxLeases leases
	StatusMalformed
	StatusQueued // the caller waits, and Token is its ticket
	StatusBroken // the command broke the lease, or would have renewed it if it were not broken
)

// A Response describes a name and its holder.
type Response struct {
	Status Status
	Token  uint64
	Value  []byte
}

func (r Response) encode() []byte {
	return codec.AppendBytes(binary.AppendUvarint([]byte{byte(r.Status)}, r.Token), r.Value)
}

// DecodeResponse decodes a response. One with StatusMalformed is an error.
func DecodeResponse(b []byte) (Response, error) {
	d := codec.NewDecoder(b, errMalformed)
	r := Response{Status(d.Byte()), d.Uvarint(), []byte(d.String(MaxValue))}
	if r.Status == StatusMalformed || r.Status > StatusBroken {
		d.Failf("status %d", r.Status)
	}
	return r, d.End()
}

func (t *table) encode() []byte {
	b := binary.AppendUvarint(binary.AppendUvarint([]byte{version}, uint64(t.bias)), uint64(len(t.leases)))
	names := slices.Sorted(maps.Keys(t.leases))
	var broken []string
	for _, name := range names {
		b = appendLease(b, name, t.leases[name])
		if t.leases[name].broken {
			broken = append(broken, name)
		}
	}

	// Trailing sections are omitted if they are empty.
	more := len(broken) > 0 || len(t.queues) > 0 || t.base != 0
	if t.tick != 0 || more {
		b = binary.AppendUvarint(b, t.tick)
		for _, name := range names {
			b = binary.AppendUvarint(b, uint64(t.leases[name].age.Milliseconds()))
		}
	}
	if !more {
		return b
	}

	b = binary.AppendUvarint(b, uint64(len(broken)))
	for _, name := range broken {
		b = codec.AppendBytes(b, name)
	}

	b = binary.AppendUvarint(b, uint64(len(t.queues)))
	for _, name := range slices.Sorted(maps.Keys(t.queues)) {
		b = appendQueue(codec.AppendBytes(b, name), t.queues[name])
	}

	if t.base != 0 {
		b = binary.AppendUvarint(b, t.base)
	}
	return b
}

func decodeTable(b []byte) (table, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	t := newTable()
	t.bias = d.Uvarint32()
	for range d.CountMax(MaxLeases, 21) {
		name, l := readLease(&d)
		t.leases[name] = l
	}
	if d.Len() == 0 {
		return t, d.End()
	}

	t.tick = d.Uvarint()
	for _, name := range slices.Sorted(maps.Keys(t.leases)) {
		l := t.leases[name]
		l.age = readDuration(&d, l.TTL)
		t.leases[name] = l
	}
	if d.Len() == 0 && t.tick != 0 {
		return t, d.End()
	}

	for range d.CountMax(len(t.leases), 1) {
		name := d.String(MaxName)
		l, held := t.leases[name]
		l.broken = true
		if !held {
			d.Failf("a broken lease is not held")
		}
		t.leases[name] = l
	}

	for range d.CountMax(maxWaiters, 21) {
		name := d.String(MaxName)
		q := readQueue(&d)
		t.queues[name] = q
		t.waiters += len(q.waiters)
	}

	if d.Len() > 0 {
		t.base = d.Uvarint()
	}
	return t, d.End()
}

func appendQueue(b []byte, q *queue) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, q.call), uint64(len(q.waiters)))
	for _, w := range q.waiters {
		b = codec.AppendBool(binary.AppendUvarint(append(b, w.owner[:]...), w.ticket), w.called)
	}
	return b
}

func readQueue(d *codec.Decoder) *queue {
	q := &queue{call: d.Uvarint(), waiters: make([]waiter, d.CountMax(maxWaiters, 18))}
	for i := range q.waiters {
		w := &q.waiters[i]
		d.Fill(w.owner[:])
		w.ticket = d.Uvarint()
		w.called = d.Bool()
	}
	if len(q.waiters) == 0 {
		d.Failf("an empty queue")
	}
	return q
}
