package metastore

import (
	"context"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

const maxZoneBytes = 255

// SetZone sets a member's zone; an empty zone clears it.
//
// Errors: ErrMemberNotFound, *RemovedError, *InvalidError, and *ClusterVersionError
// below version 4.
func (s *Store) SetZone(ctx context.Context, node raftlog.NodeID, nonce raftlog.Nonce, zone string) error {
	_, err := s.propose(ctx, setZone{node, nonce, zone})
	return err
}

type setZone struct {
	Node  raftlog.NodeID
	Nonce raftlog.Nonce
	Zone  string
}

func (setZone) kind() CommandType { return typeSetZone }

func (c setZone) appendBody(b []byte) []byte {
	return codec.AppendBytes(append(appendUint(b, uint64(c.Node)), c.Nonce[:]...), c.Zone)
}

func (c setZone) check() error {
	if len(c.Zone) > maxZoneBytes {
		return invalid("Member.Zone", c.Zone, "up to %d bytes", maxZoneBytes)
	}
	return nil
}

func (c setZone) apply(t *tx) (any, error) {
	m, err := t.memberWithNonce(c.Node, c.Nonce)
	if err == nil && m.Zone != c.Zone {
		m.Zone = c.Zone
		t.put(keyNode(tableMember, c.Node), encodeMember(m))
		t.changes = append(t.changes, change{members: true})
	}
	return nil, err
}

// spreadZones reorders order, a ranking of nodes, so that its first replicas entries
// share zones as little as possible. The first entry stays. A node without a zone
// shares none, so without zones nothing changes.
func spreadZones(nodes []candidate, order []int, replicas int) {
	used := map[string]int{}
	for i := range replicas {
		best := i
		for k := i + 1; k < len(order); k++ {
			if used[nodes[order[k]].Zone] < used[nodes[order[best]].Zone] {
				best = k
			}
		}
		chosen := order[best]
		copy(order[i+1:], order[i:best])
		order[i] = chosen
		if zone := nodes[chosen].Zone; zone != "" {
			used[zone]++
		}
	}
}
