package metastore

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/raftlog"
)

// Impairment is why a member gets no new replicas while others can take them.
// The metadata leader sets and clears it.
type Impairment uint8

const (
	// NotImpaired is the state of a healthy member.
	NotImpaired Impairment = 0
	// NeverReached marks a member that has joined but has not answered a call yet.
	// It does not count towards the default number of replicas.
	NeverReached Impairment = 1
	// Unreachable marks a member that the metadata leader cannot call, either directly
	// or through another member.
	Unreachable Impairment = 2
	// DiskFull marks a member that has less than its disk reserve left.
	DiskFull Impairment = 3
	// DiskFailing marks a member whose disk has stalled recently or has failed.
	DiskFailing Impairment = 4
)

func (i Impairment) String() string {
	switch i {
	case NotImpaired:
		return "none"
	case NeverReached:
		return "never reached"
	case Unreachable:
		return "unreachable"
	case DiskFull:
		return "disk full"
	case DiskFailing:
		return "disk failing"
	}
	return fmt.Sprintf("impairment(%d)", uint8(i))
}

// Down reports whether the member is dead or cannot be reached, so that its replicas
// do not count towards a majority.
func (l Liveness) Down() bool {
	return l.Dead || l.Impairment == NeverReached || l.Impairment == Unreachable
}

// TakesReplicas reports whether replicas may be moved to the member.
func (l Liveness) TakesReplicas() bool {
	return !l.Dead && !l.Draining() && l.Impairment == NotImpaired
}

// SetImpairment records a member's impairment, which must not be NeverReached. It works
// only on the metadata leader.
//
// Errors: ErrMemberNotFound, *RemovedError, *InvalidError and *raftlog.NotLeaderError.
func (s *Store) SetImpairment(ctx context.Context, node raftlog.NodeID, i Impairment) error {
	_, err := s.proposeAsLeader(ctx, setImpairment{node, i})
	return err
}

type setImpairment struct {
	Node       raftlog.NodeID
	Impairment Impairment
}

func (setImpairment) kind() CommandType { return typeSetImpairment }

func (c setImpairment) appendBody(b []byte) []byte {
	return append(appendUint(b, uint64(c.Node)), byte(c.Impairment))
}

func (c setImpairment) check() error {
	if c.Impairment == NeverReached || c.Impairment > DiskFailing {
		return invalid("Impairment", c.Impairment, "NotImpaired, Unreachable, DiskFull or DiskFailing")
	}
	return nil
}

func (c setImpairment) apply(t *tx) (any, error) {
	m, ok := t.member(c.Node)
	if !ok {
		return nil, t.noMember(c.Node)
	}

	if m.Liveness.Impairment != c.Impairment {
		m.Liveness.Impairment = c.Impairment
		t.putLiveness(m)
		t.changes = append(t.changes, change{members: true})
	}
	return nil, nil
}

// AdmitUnreached is like Admit, but a new member starts as NeverReached.
func (s *Store) AdmitUnreached(ctx context.Context, a Admission) (Member, error) {
	return s.admit(ctx, a, NeverReached)
}

type admitUnreached struct{ admit }

func (admitUnreached) kind() CommandType { return typeAdmitUnreached }

func (c admitUnreached) apply(t *tx) (any, error) { return c.admitAs(t, NeverReached) }
