package storage

import (
	"encoding/hex"
	"fmt"
	"strconv"
)

// NodeID identifies one data directory in a cluster. It is allocated once per [Nonce] and never
// reused.
type NodeID uint64

// GroupID identifies a raft group. It is never reused.
type GroupID uint64

// ReplicaID identifies one membership of a node in a raft group, and is the ID that raft uses.
// It is never reused, so that a delayed response from a removed replica cannot count for a
// newer one with a shorter log.
type ReplicaID uint64

// MetadataGroup is the group of the metadata log; every node has a replica.
const MetadataGroup GroupID = 1

// Term is a raft term.
type Term uint64

// Index is a position in a raft log. For a group's initial members, index 1 in term 1
// represents the group's creation and the first entry is 2.
type Index uint64

// Offset is a record's position in a partition, assigned without gaps from 0.
type Offset int64

// Incarnation distinguishes topics that had the same name at different times. It is 128 random
// bits, chosen when the topic's creation is proposed.
type Incarnation [16]byte

// Nonce identifies a data directory before it has a NodeID. It is 128 random bits, written when
// the directory is initialized.
type Nonce [16]byte

// ClusterID identifies a cluster. It is chosen at bootstrap and sent with every network frame
// once it is known.
type ClusterID [16]byte

func (n NodeID) String() string    { return "n" + strconv.FormatUint(uint64(n), 10) }
func (g GroupID) String() string   { return "g" + strconv.FormatUint(uint64(g), 10) }
func (r ReplicaID) String() string { return "r" + strconv.FormatUint(uint64(r), 10) }

func (i Incarnation) String() string { return hex.EncodeToString(i[:]) }
func (n Nonce) String() string       { return hex.EncodeToString(n[:]) }
func (c ClusterID) String() string   { return hex.EncodeToString(c[:]) }

// IsZero reports whether no incarnation was set.
func (i Incarnation) IsZero() bool { return i == Incarnation{} }

// IsZero reports whether no nonce was set.
func (n Nonce) IsZero() bool { return n == Nonce{} }

// IsZero reports whether the cluster id is not known yet.
func (c ClusterID) IsZero() bool { return c == ClusterID{} }

// ParseIncarnation parses the result of [Incarnation.String].
func ParseIncarnation(s string) (Incarnation, error) {
	var i Incarnation
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(i) {
		return i, fmt.Errorf("storage: incarnation %q: want %d hexadecimal digits", s, 2*len(i))
	}
	copy(i[:], b)
	return i, nil
}
