// Package once lets a replicated state machine apply a change at most once, and only to the state
// that its sender saw.
//
// A sender attaches a [Ticket] to a change, and sends the same ticket with every attempt. The machine
// keeps a [History] of its last changes, which gives each attempt a [Verdict]. A subject names what a
// change overwrites, such as one topic's settings. Changes of different subjects do not conflict.
//
// Tickets and histories precede a released encoding, none of which begins with their marker. A zero
// one is left out. Sizes are in bytes, and other numbers are uvarints.
//
//	ticket   0xff | id(8) | seen
//	history  0xff | forgotten | n | n entries, by rising revision
//	entry    id(8) | revision | CRC-32C of the subject | applied(1)
package once

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/codec"
)

const (
	marker = 0xff
	// remembered is the number of changes in a full History, of about 17 bytes each. It is part of the format.
	remembered = 256
)

// A Ticket identifies a change. The zero value stands for none.
type Ticket struct {
	ID   uint64 // the request ID: random, and not 0
	Seen uint64 // the machine's revision before the first attempt; it may be outdated
}

// NewTicket returns the ticket of a new change.
func NewTicket(random, seen uint64) Ticket { return Ticket{max(random, 1), seen} }

// Probe returns the ticket that asks a server for its History.Revision, instead of making the change.
func Probe() Ticket { return Ticket{Seen: 1} }

// A Verdict says what to do with an attempt. After any verdict but Fresh, no attempt with that
// ticket is Fresh again.
type Verdict uint8

// The verdicts.
const (
	Fresh     Verdict = iota + 1 // apply it
	Duplicate                    // it was applied: report success
	Conflict                     // it was not applied, so the sender may start over
	Expired                      // the history no longer shows whether it was applied
)

// ErrExpired reports the verdict Expired to a sender. Only an earlier attempt can have made the change.
var ErrExpired = errors.New("too many other changes came first to tell whether an earlier attempt took effect")

// A History holds a machine's last changes. The zero value is empty.
type History struct {
	forgotten uint64 // the revision of the last entry that was dropped
	entries   []entry
}

type entry struct {
	id       uint64
	revision uint64
	subject  uint32 // a collision only makes a sender start over
	applied  bool
}

// Revision returns the revision of the last change, or 0.
func (h *History) Revision() uint64 {
	if len(h.entries) == 0 {
		return 0
	}
	return h.entries[len(h.entries)-1].revision
}

// Check returns the verdict for an attempt.
func (h *History) Check(t Ticket, subject string) Verdict {
	sum := codec.Checksum([]byte(subject))
	overtakes := func(e entry) bool { return e.applied && e.subject == sum && e.revision > t.Seen }

	switch own := slices.IndexFunc(h.entries, func(e entry) bool { return e.id == t.ID }); {
	case own >= 0 && h.entries[own].applied:
		return Duplicate
	case own >= 0:
		return Conflict
	case t.Seen < h.forgotten: // one of the dropped entries may be its own
		return Expired
	case slices.ContainsFunc(h.entries, overtakes):
		return Conflict
	}
	return Fresh
}

// Record notes that a Fresh attempt was applied or rejected, at a revision above all earlier ones.
func (h *History) Record(t Ticket, subject string, revision uint64, applied bool) {
	if len(h.entries) == remembered {
		h.forgotten = h.entries[0].revision
		h.entries = h.entries[1:]
	}
	h.entries = append(h.entries, entry{t.ID, revision, codec.Checksum([]byte(subject)), applied})
}

// Append encodes t.
func (t Ticket) Append(b []byte) []byte {
	if t == (Ticket{}) {
		return b
	}
	b = binary.LittleEndian.AppendUint64(append(b, marker), t.ID)
	return binary.AppendUvarint(b, t.Seen)
}

// ReadTicket decodes a Ticket, if one is next.
func ReadTicket(d *codec.Decoder) Ticket {
	if !takeMarker(d) {
		return Ticket{}
	}

	t := Ticket{d.Fixed64(), d.Uvarint()}
	if t.ID == 0 && t != Probe() {
		d.Failf("request ID 0")
	}
	return t
}

// Append encodes h.
func (h *History) Append(b []byte) []byte {
	if len(h.entries) == 0 {
		return b
	}

	b = binary.AppendUvarint(append(b, marker), h.forgotten)
	b = binary.AppendUvarint(b, uint64(len(h.entries)))
	for _, e := range h.entries {
		b = binary.LittleEndian.AppendUint64(b, e.id)
		b = binary.AppendUvarint(b, e.revision)
		b = binary.AppendUvarint(b, uint64(e.subject))
		b = codec.AppendBool(b, e.applied)
	}
	return b
}

// ReadHistory decodes a History, if one is next.
func ReadHistory(d *codec.Decoder) (h History) {
	if !takeMarker(d) {
		return h
	}

	h.forgotten = d.Uvarint()
	for range d.CountMax(remembered, 11) {
		h.entries = append(h.entries, entry{d.Fixed64(), d.Uvarint(), d.Uvarint32(), d.Bool()})
	}
	if len(h.entries) == 0 {
		d.Failf("a history without changes")
	}
	return h
}

// WithoutHistory returns a machine's valid encoding without its History, as earlier releases read it.
func WithoutHistory(state []byte) []byte {
	d := codec.NewDecoder(state, nil)
	ReadHistory(&d)
	return d.Rest()
}

func takeMarker(d *codec.Decoder) bool {
	ahead := *d
	if ahead.Len() == 0 || ahead.Byte() != marker {
		return false
	}
	*d = ahead
	return true
}
