package departure

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// fakeNode stands in for a node's metadata and topics. read is called once, between reading the
// member and using it.
type fakeNode struct {
	departure metastore.Departure
	shut      bool
	read      func()
}

func (s *fakeNode) Member(raftlog.NodeID) (metastore.Member, bool) {
	m := metastore.Member{Liveness: metastore.Liveness{Departure: s.departure}}
	if read := s.read; read != nil {
		s.read = nil
		read()
	}
	return m, true
}

func (s *fakeNode) Load(raftlog.NodeID) (replicas, leads uint64, err error) { return 0, 0, nil }

func (s *fakeNode) Drain() uint64 { s.shut = true; return 0 }
func (s *fakeNode) Undrain()      { s.shut = false }

// The decommissioning state changes right after one user of the gate has read it, and the other
// user runs as soon as the mutex allows.
//
// Property: D1
func TestDrainGateIgnoresStaleReads(t *testing.T) {
	var d Gate
	s := &fakeNode{}
	meanwhile := func(to metastore.Departure, first, other func()) {
		came := false
		s.read = func() {
			s.departure = to
			if came = d.mu.TryLock(); came {
				d.mu.Unlock()
				other()
			}
		}
		first()
		if !came {
			other()
		}
	}
	follow := func() { d.Update(s, s, 1) }
	ask := func() { _, _ = d.Backlog(s, s, 1) }

	meanwhile(metastore.Drains, follow, func() {
		draining, bytes := d.Backlog(s, s, 1)
		require.True(t, draining)
		require.Zero(t, bytes)
	})
	require.True(t, s.shut, "a node that reported an empty backlog must reject writes")
	meanwhile(metastore.Stays, ask, follow)
	require.False(t, s.shut, "a canceled decommission must resume writes")
}
