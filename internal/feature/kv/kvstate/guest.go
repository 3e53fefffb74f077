package kvstate

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A store is the host of a scheduler, its guest, whose tables change in the same batch as the keys. So timers, the
// outbox and delivery are those of package schedulestate. The guest runs from the store's first command for it.

// Holds reports whether a topic with this name and configuration holds a key-value store.
func Holds(topic string, c metastore.TopicConfig) bool {
	return reserved.Kind(topic, c) == reserved.Prefix+KindName+"."
}

// Wrap returns the command that passes one to the store's scheduler.
func Wrap(command []byte) []byte { return Command{Type: CommandSchedule, Schedule: command}.Encode() }

// Unwrap returns what a command may pass to the store's scheduler, or nil.
func Unwrap(command []byte) []byte {
	if len(command) < 2 || !schedules(command[1]) {
		return nil
	}

	c, malformed := decodeCommand(command)
	if malformed != nil {
		return nil // it has no effect
	}
	return c.Schedule
}

// Classify reports to n what a client needs to propose a command, besides writing to the store.
func Classify(n *permit.Needs, store storage.Incarnation, command []byte) {
	c, malformed := decodeCommand(command)
	if malformed != nil {
		return // it has no effect
	}

	// The result of an addition shows the key's value.
	if slices.ContainsFunc(c.Ops, func(op Op) bool { return op.Action == ActionAdd }) {
		n.Log(permit.View, store)
	}
	if c.Schedule != nil {
		schedulestate.Classify(n, c.Schedule)
	}
}

// topicsOf implements stores.Kind.Topics.
func topicsOf(command []byte) []storage.Incarnation { return schedulestate.Topics(Unwrap(command)) }

// OfWriter reports whether a request only follows a write to its end, and shows no key.
func OfWriter(request []byte) bool {
	return len(request) > 1 && (RequestType(request[1]) == RequestArrival || RequestType(request[1]) == RequestDelivered)
}

// targetKey encodes a partition for an Item or a Request.
func targetKey(p ext.Partition) string {
	return string(binary.BigEndian.AppendUint32(p.Incarnation[:], p.Index))
}

func readTargetKey(key string) (p ext.Partition, ok bool) {
	if len(key) != len(p.Incarnation)+4 {
		return p, false
	}
	n := copy(p.Incarnation[:], key)
	p.Index = binary.BigEndian.Uint32([]byte(key[n:]))
	return p, true
}

// loadGuest makes the guest for a database that was just opened or restored.
func (s *store) loadGuest() error {
	s.guest.Store(schedulestate.NewGuest(s.DB, s.env, s.time, Wrap))
	s.guestApplied = false

	used, err := pebblestore.View(s.DB, func(r *pebblestore.Reader) (bool, error) { return schedulestate.Used(r), nil })
	s.guestUsed.Store(used)
	return err
}

// applyToGuest applies the scheduler's part of a command.
func (s *store) applyToGuest(e rsm.Entry, c schedulestate.Command) (ok bool, targets []ext.Partition, _ error) {
	s.guestApplied = true
	if !s.guestUsed.Swap(true) {
		notify.Wake(s.expiryWake) // its loop starts the guest
	}
	return s.guest.Load().Apply(e, c)
}

// applySchedule applies a CommandSchedule.
func (s *store) applySchedule(e rsm.Entry, c schedulestate.Command) ([]byte, error) {
	ok, _, err := s.applyToGuest(e, c)
	return codec.AppendBool(nil, ok), err
}

// commitRecords applies the scheduler's part of a commit, and returns an item for each partition that gets a record.
func (t *change) commitRecords(e rsm.Entry, c schedulestate.Command) ([]Item, error) {
	t.s.meta.reach(t.revision) // even without a changed key, so that a caller can wait for the records

	_, targets, err := t.s.applyToGuest(e, c)
	items := make([]Item, len(targets))
	for i, to := range targets {
		items[i].Key = targetKey(to)
	}
	return items, err
}

// Targets returns an item for each partition that gets records from the commit to which r responds.
func (r Response) Targets() []Item {
	return r.Items[len(r.Sums()):]
}

// awaitArrival answers a RequestArrival.
func (s *store) awaitArrival(ctx context.Context, q Request) (Response, error) {
	to, ok := readTargetKey(q.First)
	if !ok {
		return Response{Status: StatusMalformed}, nil
	}

	// An empty backlog holds for all that was committed before it was read.
	committed := max(s.revision.Load(), q.After)
	backlog, err := s.guest.Load().AwaitDelivery(ctx, to, q.After, time.Now().Add(q.Wait), true)
	switch {
	case backlog.First == 0:
		return Response{Revision: committed}, err
	case backlog.Stalled:
		return Response{Status: StatusStalled, Revision: backlog.First - 1}, err
	}
	return Response{Revision: backlog.First - 1}, err
}

// awaitDelivered answers a RequestDelivered.
func (s *store) awaitDelivered(ctx context.Context, q Request) (Response, error) {
	// The records of a revision that a recovery has lost will never arrive.
	m, err := pebblestore.View(s.DB, readMeta)
	if err != nil || !m.knows(q.After) {
		return Response{Status: StatusUnknown, Revision: m.revision}, err
	}

	topics := make([]storage.Incarnation, len(q.Keys))
	for i, key := range q.Keys {
		copy(topics[i][:], key)
	}

	guest := s.guest.Load()
	deadline := time.Now().Add(q.Wait)
	behind, err := guest.Behind(q.After, topics)
	for _, to := range behind {
		if backlog, err := guest.AwaitDelivery(ctx, to, q.After, deadline, false); err != nil || backlog.Reaches(q.After) {
			return Response{Status: StatusMore}, err
		}
	}
	return Response{}, err
}
