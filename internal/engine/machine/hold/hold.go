// Package hold is the state machine of feature ext.Holds: what a partition remembers
// for readers that keep their position elsewhere.
//
// A [Lease] keeps the records that a running backup needs from being removed. Its owner renews it,
// and the leader releases it once the renewals stop.
//
// A boundary records where a forced recovery began to reuse offsets. The log shows this
// only until it is trimmed or compacted, so the leader stores it before that.
//
// A partition drops the state whenever it is empty.
package hold

import (
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// TTL is how long a lease outlives its last renewal.
	TTL = 5 * time.Minute
	// MaxName bounds the name of a lease, in bytes.
	MaxName = 255

	maxLeases     = 256
	maxBoundaries = 256 // the oldest are forgotten
)

var (
	errMalformed = raftlog.Refused(errors.New("hold: malformed data"))
	errFull      = raftlog.Retry(errors.New("hold: the partition is held by too many backups"))
)

// A Lease keeps the records from an offset on from being removed, for a backup.
type Lease struct {
	ID      uint64
	Name    string
	Offset  storage.Offset
	Renewed int64 // Unix ms; set by Apply
}

// An Import is the result of an import command. The partition takes State as the encoded state of
// the state machine Feature, unless that already has state.
type Import struct {
	Feature ext.ID
	State   []byte // borrowed from the command
}

// State implements ext.Machine.
type State struct {
	leases     []Lease    // in order of arrival
	boundaries []ext.Mark // the offset at which each recovery epoch ended, by rising epoch
}

// Apply implements ext.Machine. The result is nil or an Import.
func (s *State) Apply(e ext.Entry, command []byte) (any, error) {
	d := newDecoder(command)
	switch op := d.Byte(); op {
	case opAcquire:
		l := readLease(d)
		if d.End() == nil {
			l.Renewed = e.Stamp
			return nil, s.acquire(l)
		}

	case opRelease:
		id := d.Uvarint()
		if d.End() == nil {
			s.leases = slices.DeleteFunc(s.leases, func(l Lease) bool { return l.ID == id })
		}

	case opBoundary:
		m := readMark(d)
		n := len(s.boundaries)
		if d.End() == nil && (n == 0 || s.boundaries[n-1].Epoch < m.Epoch) {
			s.boundaries = append(s.boundaries[max(n+1-maxBoundaries, 0):], m)
		}

	case opImport:
		i := Import{ext.ID(d.Byte()), d.Rest()}
		importable := i.Feature == ext.Queues || i.Feature == ext.Fanout || i.Feature == ext.Relay
		if d.End() == nil && importable {
			return i, nil
		}
		d.Failf("import of another feature")

	default:
		d.Failf("operation %d", op)
	}
	return nil, d.Err()
}

func (s *State) acquire(l Lease) error {
	switch i := s.find(l.ID); {
	case i >= 0:
		s.leases[i] = l
	case len(s.leases) == maxLeases:
		return errFull
	default:
		s.leases = append(s.leases, l)
	}
	return nil
}

func (s *State) find(id uint64) int {
	return slices.IndexFunc(s.leases, func(l Lease) bool { return l.ID == id })
}

// Has reports whether a lease exists.
func (s *State) Has(id uint64) bool { return s.find(id) >= 0 }

// IsEmpty reports whether s equals the initial state.
func (s *State) IsEmpty() bool { return len(s.leases)+len(s.boundaries) == 0 }

// Holds implements ext.Machine.
func (s *State) Holds() (holds []ext.Hold) {
	for _, l := range s.leases {
		holds = append(holds, ext.Hold{Offset: l.Offset, Feature: ext.Holds, Name: l.Name})
	}
	return holds
}

// Expired returns the leases that were not renewed within TTL of now. A renewal time in the future
// comes from a wrong clock and does not extend a lease.
func (s *State) Expired(now time.Time) (expired []Lease) {
	for _, l := range s.leases {
		if now.Sub(time.UnixMilli(l.Renewed)).Abs() > TTL {
			expired = append(expired, l)
		}
	}
	return expired
}

// Boundary returns the offset at which a recovery epoch ended, if it is stored.
func (s *State) Boundary(epoch uint32) (storage.Offset, bool) {
	for _, m := range s.boundaries {
		if m.Epoch == epoch {
			return m.Offset, true
		}
	}
	return 0, false
}
