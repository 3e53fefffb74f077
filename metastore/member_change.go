package metastore

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// ChangeMember gives a member the values of Departure, Disposable and Automatic in to.Liveness, and
// returns once that is durable. The departure must be Stays, Drains or DrainsForced.
//
// seen is the result of Members on which the caller decided. The change fails with ErrStale if a
// member has since joined, left, died, returned or had one of those fields changed. Of several
// callers that each find that one node can leave, only one therefore succeeds.
//
// Other errors are those of SetDeparture.
func (s *Store) ChangeMember(ctx context.Context, seen []Member, to Member) error {
	_, err := s.propose(ctx, changeMember{
		To:         setDeparture{to.Node, to.Nonce, to.Liveness.Departure},
		Disposable: to.Liveness.Disposable,
		Automatic:  to.Liveness.Automatic,
		Seen:       digestMembers(seen),
	})
	return err
}

// changeMember is a compare-and-set on a member's departure and flags.
type changeMember struct {
	To         setDeparture
	Disposable bool
	Automatic  bool
	Seen       [16]byte // see digestMembers
}

func (changeMember) kind() CommandType { return typeChangeMember }

func (c changeMember) appendBody(b []byte) []byte {
	b = c.To.appendBody(b)
	b = codec.AppendBool(b, c.Disposable)
	b = codec.AppendBool(b, c.Automatic)
	return append(b, c.Seen[:]...)
}

func (d *decoder) changeMember() (c changeMember) {
	c.To = setDeparture{raftlog.NodeID(d.Uvarint()), d.id16(), d.departure()}
	c.Disposable = d.Bool()
	c.Automatic = d.Bool()
	c.Seen = d.id16()
	return c
}

func (c changeMember) check() error {
	if c.To.Departure > DrainsForced {
		return invalid("Departure", uint8(c.To.Departure), "%d to %d", Stays, DrainsForced)
	}
	if c.Automatic && (!c.Disposable || c.To.Departure != Drains) {
		return invalid("Automatic", true, "false unless a disposable member drains without force")
	}
	return nil
}

func (c changeMember) apply(t *tx) (any, error) {
	m, err := t.memberWithNonce(c.To.Node, c.To.Nonce)
	switch {
	case err != nil:
		return nil, err
	case digestMembers(t.members()) != c.Seen:
		return nil, fmt.Errorf("%w: the members have changed", ErrStale)
	case m.Liveness.Leaving():
		return nil, named(ErrMemberLeaving, m.Name)
	}

	m.Liveness.Departure = c.To.Departure
	m.Liveness.Disposable = c.Disposable
	m.Liveness.Automatic = c.Automatic
	t.putLiveness(m)
	t.changes = append(t.changes, change{members: true, departure: true})
	return nil, nil
}

// digestMembers identifies what a decision about a departure depends on. Replicas compare it at
// apply, so it must never change.
func digestMembers(members []Member) [16]byte {
	var b []byte
	for _, m := range members {
		b = appendUint(b, uint64(m.Node))
		b = append(b, byte(m.Liveness.Departure))
		b = codec.AppendBool(b, m.Liveness.Dead)
		b = codec.AppendBool(b, m.Liveness.Disposable)
		b = codec.AppendBool(b, m.Liveness.Automatic)
	}

	sum := sha256.Sum256(b)
	return [16]byte(sum[:])
}

// admitDisposable admits a member that is disposable from the start. If it had to say so later, a
// machine that dies while it joins would stay a member for ever.
type admitDisposable struct {
	admit
	Impairment Impairment // NotImpaired or NeverReached
}

func (admitDisposable) kind() CommandType { return typeAdmitDisposable }

func (c admitDisposable) appendBody(b []byte) []byte {
	return append(c.admit.appendBody(b), byte(c.Impairment))
}

func (d *decoder) admitDisposable() (c admitDisposable) {
	c.admit = d.admit()
	c.Disposable = true
	c.Impairment = Impairment(d.UvarintMax(uint64(NeverReached)))
	return c
}

func (c admitDisposable) apply(t *tx) (any, error) { return c.admitAs(t, c.Impairment) }
