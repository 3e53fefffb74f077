// Package proof defines the token that destructive operations require.
//
// A node's view of the metadata can be stale or corrupt, so it never suffices to destroy data.
// The caller must present a Proof of one of two permanent facts:
//
//	claim                             identifies             never
//	incarnation X is dead             a topic incarnation    a topic name
//	replica r of group g is removed   a replica ID           a node or a path
//
// These IDs are never reused, so a Proof does not expire. The exception is a forced recovery,
// which can undo the end of the log. A Proof is therefore valid only in the recovery epoch in
// which it was issued.
//
//	package    may
//	metastore  mint a proof after confirming the claim; no other package may
//	storage    require one and compare it with the data to destroy
//	raftlog    require one before dropping a replica from the journal
//	others     pass one from metastore to those, without naming the type
//
// A test in internal/suite/deptest enforces this table. The zero Proof is always rejected.
// Tests mint proofs with package prooftest.
package proof

import (
	"encoding/hex"
	"errors"
	"fmt"
)

// Kind is the type of a claim.
type Kind uint8

// Kinds of claims. The values are sent on the wire and must never be reused.
const (
	DeadIncarnation Kind = 1 // a topic incarnation was deleted
	RemovedReplica  Kind = 2 // a replica was permanently removed from its group
)

// Claim is a statement to be confirmed. The zero value is invalid.
type Claim struct {
	Kind        Kind
	Incarnation [16]byte // set only for DeadIncarnation
	Group       uint64   // set only for RemovedReplica
	Replica     uint64   // set only for RemovedReplica
}

// Validate returns an error if c is malformed.
func (c Claim) Validate() error {
	id := c.Incarnation != [16]byte{}
	switch {
	case c.Kind == DeadIncarnation && id && c.Group == 0 && c.Replica == 0:
		return nil
	case c.Kind == RemovedReplica && !id && c.Group != 0 && c.Replica != 0:
		return nil
	}
	return fmt.Errorf("proof: invalid claim: %+v", c)
}

func (c Claim) String() string {
	switch c.Kind {
	case DeadIncarnation:
		return fmt.Sprintf("incarnation %s is dead", hex.EncodeToString(c.Incarnation[:]))
	case RemovedReplica:
		return fmt.Sprintf("replica %d of group %d is removed", c.Replica, c.Group)
	}
	return "nothing"
}

// Proof certifies that a claim is true. It may be copied.
type Proof struct {
	claim   Claim
	cluster [16]byte
	epoch   uint64
	minted  bool
}

// Mint returns a proof of c. Only metastore may call it, after confirming c in the given
// cluster and recovery epoch.
func Mint(c Claim, cluster [16]byte, epoch uint64) (Proof, error) {
	if err := c.Validate(); err != nil {
		return Proof{}, err
	}
	if cluster == [16]byte{} {
		return Proof{}, errors.New("proof: missing cluster ID")
	}
	return Proof{c, cluster, epoch, true}, nil
}

// Claim returns the proven claim, which is zero for the zero Proof.
func (p Proof) Claim() Claim { return p.claim }

// Epoch returns the recovery epoch in which the claim was confirmed.
func (p Proof) Epoch() uint64 { return p.epoch }

func (p Proof) String() string {
	return fmt.Sprintf("proof in recovery epoch %d that %v", p.epoch, p.claim)
}

// ErrRefused matches every rejection of a proof. Nothing was destroyed.
var ErrRefused = errors.New("proof: destruction is not authorized")

// IsRefused reports whether err matches ErrRefused.
func IsRefused(err error) bool { return errors.Is(err, ErrRefused) }

// Error reports why a proof was rejected. It matches ErrRefused.
type Error struct {
	Proof  Proof
	Reason string
}

func (e *Error) Error() string { return fmt.Sprintf("%v: %s (%v)", ErrRefused, e.Reason, e.Proof) }

// Unwrap returns ErrRefused.
func (e *Error) Unwrap() error { return ErrRefused }

// checkScope rejects the zero Proof, and a proof from another cluster or recovery epoch.
func (p Proof) checkScope(cluster [16]byte, epoch uint64) error {
	switch {
	case !p.minted:
		return &Error{p, "the proof is the zero value"}
	case p.cluster != cluster:
		return &Error{p, fmt.Sprintf("the proof is for cluster %x, not %x", p.cluster, cluster)}
	case p.epoch != epoch:
		return &Error{p, fmt.Sprintf("the current recovery epoch is %d", epoch)}
	}
	return nil
}

// DeadIncarnation returns the incarnation that p proves dead. It returns an *Error if p proves
// something else, or is from another cluster or recovery epoch.
func (p Proof) DeadIncarnation(cluster [16]byte, epoch uint64) ([16]byte, error) {
	if err := p.checkScope(cluster, epoch); err != nil {
		return [16]byte{}, err
	}
	if p.claim.Kind != DeadIncarnation {
		return [16]byte{}, &Error{p, "the proof is not about an incarnation"}
	}
	return p.claim.Incarnation, nil
}

// Covers returns nil if p proves, for this cluster and recovery epoch, that the replica was
// removed from its group or that its topic incarnation is dead. Otherwise it returns an *Error.
// No proof covers the zero incarnation.
func (p Proof) Covers(cluster [16]byte, epoch uint64, incarnation [16]byte, group, replica uint64) error {
	if err := p.checkScope(cluster, epoch); err != nil {
		return err
	}
	switch c := p.claim; {
	case c.Kind == DeadIncarnation && c.Incarnation == incarnation:
		return nil
	case c.Kind == RemovedReplica && c.Group == group && c.Replica == replica:
		return nil
	}
	return &Error{p, fmt.Sprintf("the proof does not cover replica %d of group %d in incarnation %x", replica, group, incarnation)}
}
