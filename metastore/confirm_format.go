package metastore

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/proof"
	"github.com/stelelog/stele/raftlog"
)

// MethodConfirm is the call that asks a voter to check a claim against its state. It requires
// cluster version 3.
const MethodConfirm = "meta.confirm"

// confirmVersion is the wire version of the request and the response; see format.go.
const confirmVersion = 1

func (q confirmRequest) encode() []byte {
	b := append([]byte{confirmVersion}, q.Nonce[:]...)
	b = appendUint(appendUint(appendUint(b, q.Epoch), uint64(q.Replica)), uint64(q.Index))
	b = appendReplicas(appendReplicas(b, q.Voters), q.Outgoing)
	if b = append(b, byte(q.Claim.Kind)); q.Claim.Kind == proof.DeadIncarnation {
		return append(b, q.Claim.Incarnation[:]...)
	}
	return appendUint(appendUint(b, q.Claim.Group), q.Claim.Replica)
}

// errNewerFormat means that a message was encoded by a newer build.
var errNewerFormat = errors.New("metastore: unsupported message format")

func decodeConfirmRequest(b []byte) (q confirmRequest, err error) {
	if len(b) > 0 && b[0] > confirmVersion {
		return q, fmt.Errorf("%w: request has version %d, this build supports %d", errNewerFormat, b[0], confirmVersion)
	}
	d := newDecoder(b)
	d.Version(confirmVersion)
	q.Nonce, q.Epoch, q.Replica, q.Index = d.id16(), d.UvarintMax(maxEpoch), raftlog.ReplicaID(d.Uvarint()), raftlog.Index(d.Uvarint())
	q.Voters, q.Outgoing = d.replicas(), d.replicas()
	switch q.Claim.Kind = proof.Kind(d.Byte()); q.Claim.Kind {
	case proof.DeadIncarnation:
		q.Claim.Incarnation = d.id16()
	case proof.RemovedReplica:
		q.Claim.Group, q.Claim.Replica = d.Uvarint(), d.Uvarint()
	default:
		if d.Err() == nil {
			return q, fmt.Errorf("%w: unknown claim kind %d", errNewerFormat, q.Claim.Kind)
		}
	}
	if err := d.End(); err != nil {
		return confirmRequest{}, err
	}
	return q, checkClaim(q.Claim)
}

func (a confirmResponse) encode() []byte {
	b := append([]byte{confirmVersion}, a.Nonce[:]...)
	b = appendUint(appendUint(appendUint(b, a.Epoch), uint64(a.Replica)), uint64(a.Applied))
	return append(b, byte(a.Vote))
}

func decodeConfirmResponse(b []byte) (a confirmResponse, err error) {
	d := newDecoder(b)
	d.Version(confirmVersion)
	a = confirmResponse{d.id16(), d.UvarintMax(maxEpoch), raftlog.ReplicaID(d.Uvarint()), raftlog.Index(d.Uvarint()), vote(d.Byte())}
	if d.Err() == nil && (a.Vote < voteYes || a.Vote > newestVote) {
		d.Failf("unknown vote %d", a.Vote)
	}
	if err := d.End(); err != nil {
		return confirmResponse{}, err
	}
	return a, nil
}

// serveConfirm handles MethodConfirm.
func (s *Store) serveConfirm(ctx context.Context, from raftlog.NodeID, request []byte) ([]byte, error) {
	q, err := decodeConfirmRequest(request)
	if errors.Is(err, errNewerFormat) {
		return nil, &UnsupportedError{MethodConfirm, err}
	}
	if err != nil {
		return nil, raftlog.Refused(fmt.Errorf("metastore: call from %v: %w", from, err))
	}
	a, err := s.respondToConfirm(ctx, q)
	if err != nil {
		return nil, err
	}
	return a.encode(), nil
}
