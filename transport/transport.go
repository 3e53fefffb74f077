package transport

import (
	"context"
	"fmt"
	"io"
)

// Class separates kinds of traffic that must not delay each other. Each peer and class has its
// own bounded queue and, over TCP, its own connection.
type Class uint8

const (
	// Control is for small, latency-sensitive frames such as heartbeats, votes and read index
	// requests.
	Control Class = iota
	// Append is for steady-state replication.
	Append
	// Bulk is for catch-up replication, which tolerates delay.
	Bulk
	// NumClasses is the number of classes. Valid classes are less than it.
	NumClasses
)

// String returns the name used in logs and metrics.
func (c Class) String() string {
	switch c {
	case Control:
		return "control"
	case Append:
		return "append"
	case Bulk:
		return "bulk"
	}
	return fmt.Sprintf("class(%d)", uint8(c))
}

// Identity describes a node in a handshake.
type Identity struct {
	// Cluster is the configured cluster name, 1 to 255 bytes. Peers with a different name are
	// rejected.
	Cluster string
	// Name is the configured node name, 1 to 255 bytes.
	Name string
	// ClusterID is generated at cluster bootstrap and is zero until known. Peers with a
	// different nonzero ID are rejected.
	ClusterID [16]byte
	// Node is the node ID, or 0 until it is known.
	Node uint64
	// Epoch is the recovery epoch. The transport passes it on without checking it.
	Epoch uint64
	// Process is chosen randomly at each process start, so that peers can detect a restart.
	Process uint64
}

// Peer is the remote end of a connection, as reported in its handshake.
type Peer struct {
	// Addr is the peer's advertised address, or "" if it cannot be dialed.
	Addr string
	Identity
	// User is set if the peer has a client's credential, and names its holder. It is empty for a
	// peer with the rights of a member. The receiving transport sets it; the peer cannot.
	User string
}

// Handler receives traffic from peers. The transport calls its methods concurrently, from Start
// until Close returns. They must not call Close. A panic is logged and ends only that call,
// stream or connection.
type Handler interface {
	// HandleFrame is called for one frame at a time per connection, in the order sent. Frames
	// may be lost and, on a faulty network, duplicated or reordered. The handler owns frame. It
	// must return quickly, because the connection is not read meanwhile.
	HandleFrame(from Peer, class Class, frame []byte)
	// HandleCall handles a Call on its own goroutine. ctx is canceled at the caller's deadline,
	// when the caller gives up, when the connection breaks, and on Close. The handler owns req,
	// and the transport owns the response.
	//
	// The caller receives an error as a *RemoteError with the same text. Its Code is set if the
	// error, or one that it wraps, has a method ErrorCode() string.
	HandleCall(ctx context.Context, from Peer, method string, req []byte) ([]byte, error)
	// HandleStream serves a stream, which is closed when it returns. ctx is canceled as for
	// HandleCall. The peer's reads end with io.EOF if it returns nil, and otherwise with a
	// *RemoteError.
	HandleStream(ctx context.Context, from Peer, method string, s Stream) error
}

// Stream is a bidirectional byte stream with backpressure. One goroutine may read while another
// writes, and any goroutine may call Close or CloseWrite. Read returns io.EOF only if the peer
// ended the stream cleanly. A broken stream returns ErrInterrupted.
type Stream interface {
	// Read blocks until at least one byte is available.
	io.Reader
	// Write blocks while the peer is not reading, and does not retain p. Written bytes may
	// still be lost; only a response from the peer confirms delivery.
	io.Writer
	// CloseWrite makes the peer's reads return io.EOF after the data already written.
	CloseWrite() error
	// Close immediately closes both directions and unblocks Read and Write. Written data may be
	// lost; to avoid that, call CloseWrite and read to the end first. Close is idempotent.
	io.Closer
}

// Transport carries frames, calls and streams between nodes by address, without interpreting
// them. It is safe for concurrent use.
//
// The caller must not modify a frame or request after passing it in, but may send one frame to
// several peers. Slices that the transport delivers belong to the receiver.
//
// Frames, requests and responses share one size limit, which must be the same on all nodes; streams
// have none. A node needs DefaultMaxFrame (32 MiB) for its largest writes. It works with a limit down
// to 1 MiB, and then refuses the writes that do not fit. It learns the limit after Start, from the
// *TooLargeError of an oversized Call to Addr, so Call should check the size before anything else.
type Transport interface {
	// Start starts listening and serving. It may succeed only once. If it returns an error,
	// nothing was started.
	Start(id Identity, h Handler) error
	// SetIdentity replaces the local identity, typically once the cluster ID and node ID are
	// known. Messages sent after it returns carry the new identity. Connections to peers that
	// Admit now rejects are closed. It does nothing before Start or if the identity is invalid.
	SetIdentity(id Identity)
	// Addr returns the address that peers dial. A port chosen by the system is known only after
	// Start.
	Addr() string
	// Send queues a frame without blocking. The frame is dropped if the peer is unreachable,
	// the queue is full, the frame is too large or the transport is closed. Stats counts the
	// drops that this side detects.
	Send(to string, class Class, frame []byte)
	// Call sends a request and waits for the response. The peer executes it at most once. The
	// deadline of ctx is propagated to the handler; if there is none, DefaultCallTimeout
	// applies.
	//
	// Every error matches ErrUnreachable (not executed, as with *HandshakeError and
	// *TooLargeError), matches ErrInterrupted (possibly executed), or is a *RemoteError from
	// the handler. It also matches ctx.Err() if ctx ended the call, and ErrClosed if Close did.
	Call(ctx context.Context, to, method string, req []byte) ([]byte, error)
	// OpenStream opens a stream. Its errors match ErrUnreachable. ctx governs the stream's
	// whole lifetime: when it is done, the stream breaks at both ends.
	OpenStream(ctx context.Context, to, method string) (Stream, error)
	// Stats returns the transport's counters, which never decrease.
	Stats() Stats
	// Close stops the transport immediately. It cancels handlers' contexts, drops queued data,
	// and waits for all handlers and goroutines to return. It is idempotent, and later calls
	// also wait.
	Close() error
}
