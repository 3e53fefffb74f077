package metastore

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// streamVersion is the wire version of the snapshot request and response.
const streamVersion = 1

// MethodSnapshot is the stream over which a replica fetches a snapshot.
const MethodSnapshot = "meta.snapshot"

// Stream is a bidirectional, flow-controlled byte stream to another node. Read returns io.EOF
// only if the peer ended its side cleanly.
type Stream interface {
	io.Reader
	io.Writer
	CloseWrite() error // sends EOF to the peer
	io.Closer          // releases the stream at once and unblocks pending calls
}

// Streamer opens streams to [Store.HandleStream] on other nodes. ctx limits the stream's whole
// lifetime.
type Streamer interface {
	OpenStream(ctx context.Context, to raftlog.NodeID, method string) (Stream, error)
}

// snapshotRequest asks for a snapshot.
type snapshotRequest struct {
	replica raftlog.ReplicaID // the requester; must be in the snapshot's configuration
	above   raftlog.Index     // the snapshot's index must be higher
	// To resume a transfer, index and term identify the partial snapshot, and behind is the
	// last key received. Otherwise all are zero.
	index  raftlog.Index
	term   raftlog.Term
	behind []byte
}

func (r snapshotRequest) encode() []byte {
	b := []byte{streamVersion}
	for _, v := range [...]uint64{uint64(r.replica), uint64(r.above), uint64(r.index), uint64(r.term)} {
		b = appendUint(b, v)
	}
	return codec.AppendBytes(b, string(r.behind))
}

func decodeSnapshotRequest(body []byte) (r snapshotRequest, err error) {
	d := newDecoder(body)
	d.Version(streamVersion)
	r.replica = raftlog.ReplicaID(d.Uvarint())
	r.above = raftlog.Index(d.Uvarint())
	r.index = raftlog.Index(d.Uvarint())
	r.term = raftlog.Term(d.Uvarint())
	if key := d.Bytes(maxChunk); len(key) > 0 {
		r.behind = key
	}

	if r.index == 0 && (r.term != 0 || r.behind != nil) {
		d.Failf("resume position without a snapshot index")
	}
	return r, d.End()
}

// Kinds of snapshot responses.
const (
	responseWhole   byte = 1
	responseResumed byte = 2
	responseRefused byte = 3
	// These two kinds carry the state hash that a majority agreed on.
	responseAgreed        byte = 4
	responseAgreedResumed byte = 5
)

// snapshotResponse precedes a snapshot, or refuses the request.
type snapshotResponse struct {
	kind   byte
	term   raftlog.Term // the sender's term, read after pinning the state
	hash   *digest      // the agreed hash, or nil
	reason string       // why the request was refused
}

func (a snapshotResponse) encode() []byte {
	b := []byte{streamVersion, a.kind}
	if a.kind == responseRefused {
		return codec.AppendBytes(b, a.reason[:min(len(a.reason), maxErrorText)])
	}
	b = appendUint(b, uint64(a.term))
	if a.hash != nil {
		b = append(b, a.hash[:]...)
	}
	return b
}

func decodeSnapshotResponse(body []byte) (a snapshotResponse, err error) {
	d := newDecoder(body)
	d.Version(streamVersion)
	switch a.kind = d.Byte(); a.kind {
	case responseWhole, responseResumed:
		a.term = raftlog.Term(d.Uvarint())
	case responseAgreed, responseAgreedResumed:
		a.term = raftlog.Term(d.Uvarint())
		sum := d.digest()
		a.hash = &sum
	case responseRefused:
		a.reason = d.String(maxErrorText)
	default:
		d.Failf("unknown response kind %d", a.kind)
	}
	return a, d.End()
}

func (a snapshotResponse) resumed() bool {
	return a.kind == responseResumed || a.kind == responseAgreedResumed
}

// matchesHash reports whether the response's hash equals hash. Both may be nil.
func (a snapshotResponse) matchesHash(hash *digest) bool {
	if a.hash == nil || hash == nil {
		return a.hash == hash
	}
	return *a.hash == *hash
}

// readStart reads the first chunk in one direction of a stream.
func readStart[T any](in *chunkReader, kind byte, decode func([]byte) (T, error)) (v T, err error) {
	k, body, err := in.read()
	if err != nil {
		return v, err
	}
	if k != kind {
		return v, fmt.Errorf("%w: stream starts with a chunk of kind %d", errMalformed, k)
	}
	return decode(body)
}

// serveFacts holds the inputs of the decision to serve a snapshot.
type serveFacts struct {
	Failed  error // the store's failure, or nil
	At      applied
	Replica raftlog.ReplicaID // the requester
	Above   raftlog.Index
}

// refusal returns why the state cannot be served, or nil. Any replica may serve its state,
// because it applies only committed entries. The requester would reject a state whose
// configuration predates its own membership.
func (f serveFacts) refusal() error {
	switch {
	case f.Failed != nil:
		return fmt.Errorf("the sender's metadata failed: %w", f.Failed)
	case f.At.Index <= f.Above:
		return fmt.Errorf("the sender's state is at index %d, not above %d", f.At.Index, f.Above)
	case !inConf(f.At.Conf, f.Replica):
		return fmt.Errorf("the configuration at index %d does not include %v", f.At.Index, f.Replica)
	}
	return nil
}

// refused returns the error for a refusing response.
func (a snapshotResponse) refused() error {
	return raftlog.Retry(errors.New("metastore: no snapshot: " + a.reason))
}
