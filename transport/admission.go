package transport

import "fmt"

// Validate returns an error if Cluster or Name is empty or longer than 255 bytes. A Transport
// must reject such an identity in Start and ignore it in SetIdentity.
func (id Identity) Validate() error {
	if n := len(id.Cluster); n < 1 || n > maxShort {
		return fmt.Errorf("transport: Identity.Cluster has %d bytes, want 1 to %d", n, maxShort)
	}
	if n := len(id.Name); n < 1 || n > maxShort {
		return fmt.Errorf("transport: Identity.Name has %d bytes, want 1 to %d", n, maxShort)
	}
	return nil
}

// Admit returns 0 if a node with identity mine may communicate with a peer with identity
// theirs, and otherwise the reason to reject it. Every Transport must call it on both sides of
// each connection, and again for all connections after SetIdentity. Send the peer only the
// result of Refusal.Told.
//
// The cluster name is checked first, so that a peer that does not know it learns nothing else.
func Admit(mine, theirs Identity) Refusal {
	bothHaveClusterID := mine.ClusterID != [16]byte{} && theirs.ClusterID != [16]byte{}
	sameNode := mine.Node != 0 && mine.Node == theirs.Node && mine.ClusterID == theirs.ClusterID
	otherProcess := mine.Process != theirs.Process && mine.Process != 0 && theirs.Process != 0

	switch {
	case mine.Cluster != theirs.Cluster:
		return RefusedCluster
	case theirs.Validate() != nil:
		return RefusedProtocol
	case bothHaveClusterID && mine.ClusterID != theirs.ClusterID:
		return RefusedClusterID
	case sameNode && otherProcess:
		return RefusedClone
	}
	return 0
}

// Told returns the reason that may be disclosed to the rejected peer. It is RefusedSilently
// unless r is a mismatch of protocol version, cluster ID or process, or RefusedBusy.
func (r Refusal) Told() Refusal {
	switch r {
	case RefusedVersion, RefusedClusterID, RefusedClone, RefusedBusy:
		return r
	}
	return RefusedSilently
}
