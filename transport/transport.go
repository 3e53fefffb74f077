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
	// Process must be chosen randomly at each process start, so that peers can detect a restart.
	// TCP refuses a second process with the same Node and Name while the first is connected. If
	// Process or Node is 0, it serves both.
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
// until Close returns. They must not call Close. The transport recovers a panic, and should log
// it. A call or stream then ends with a *RemoteError. After a frame, the connection may be replaced.
//
// from holds the sender's Addr and its identity at the time of sending.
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
	// error, or one that it wraps, has a method ErrorCode() string; see RemoteErrorOf. A response
	// over the size limit also becomes a *RemoteError.
	HandleCall(ctx context.Context, from Peer, method string, req []byte) ([]byte, error)
	// HandleStream serves a stream, which is closed when it returns. ctx is canceled as for
	// HandleCall. It is called without waiting for the peer's first Write.
	//
	// After it returns, the peer's writes fail. The peer still reads all that the handler wrote,
	// and then io.EOF if it returned nil, and otherwise a *RemoteError.
	HandleStream(ctx context.Context, from Peer, method string, s Stream) error
}

// Stream is a bidirectional byte stream with backpressure. One goroutine may read while another
// writes, and any goroutine may call Close or CloseWrite. Read returns io.EOF only if the peer
// ended the stream cleanly. A broken stream returns ErrInterrupted. At the end that opened it, the
// error also matches ctx.Err() if its context broke it, and ErrClosed if that end's Transport.Close did.
type Stream interface {
	// Read blocks until at least one byte is available. After io.EOF, it keeps returning io.EOF.
	io.Reader
	// Write blocks while the peer is not reading, and does not retain p. Written bytes may
	// still be lost; only a response from the peer confirms delivery. p may have any size. A stream
	// buffers less than 32 MiB, and one that is blocked does not delay calls.
	io.Writer
	// CloseWrite makes the peer's reads return io.EOF after the data already written. A Write
	// in progress and later ones fail. The other direction stays open. Either end may call it first.
	CloseWrite() error
	// Close immediately closes both directions and unblocks Read and Write. Written data may be
	// lost; to avoid that, call CloseWrite and read to the end first. Close is idempotent.
	// Interrupted and later calls of Read and Write fail; the former not with io.EOF.
	//
	// If the opener closes without CloseWrite, the stream breaks: the handler's reads end with
	// ErrInterrupted, and its context is canceled. If the handler closes, its data is not lost:
	// the opener reads all of it, and then io.EOF if the handler returns nil.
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
// *TooLargeError of an oversized Call to Addr, so Call must check the size before anything else.
type Transport interface {
	// Start starts listening and serving. It may succeed only once. If it returns an error,
	// nothing was started. It rejects an identity that fails Identity.Validate, and returns ErrClosed
	// after Close. Before Start, frames are dropped and calls fail with ErrUnreachable.
	//
	// Nothing from a peer that Admit rejects reaches h. That peer's calls fail with a
	// *HandshakeError, which discloses only the result of Refusal.Told.
	Start(id Identity, h Handler) error
	// SetIdentity replaces the local identity, typically once the cluster ID and node ID are
	// known. Messages sent after it returns carry the new identity. Connections to peers that
	// Admit now rejects are closed. It does nothing before Start or if the identity is invalid.
	SetIdentity(id Identity)
	// Addr returns the address that peers dial. A port chosen by the system is known only after
	// Start. A transport can reach its own address, and reconnects to a peer that has restarted.
	Addr() string
	// Send queues a frame without blocking. The frame is dropped if the peer is unreachable,
	// the queue is full, the frame is too large or the transport is closed. Stats counts the
	// drops that this side detects.
	//
	// Each peer and class has its own queue, so a stalled one delays no other. Stalled Bulk frames do
	// not delay calls either. A queue has space for 2,000 small frames or one of the largest size,
	// and that of Bulk for 10 MiB. It is full before it holds 1 GiB in frames of 4 KiB. On a healthy
	// network, every queued frame arrives once, even an empty one.
	Send(to string, class Class, frame []byte)
	// Call sends a request and waits for the response. The peer executes it at most once. The
	// deadline of ctx is propagated to the handler; if there is none, DefaultCallTimeout
	// applies. The handler's deadline may be rounded by up to a second. Call returns when ctx ends,
	// even if the handler does not, and slow calls do not delay others. [NeedsOf] tells more about the call.
	//
	// A request is not sent if ctx has already ended, or if it is over the size limit, which gives a
	// *TooLargeError with both sizes. A request that may have arrived is never sent again.
	//
	// Every error matches ErrUnreachable (not executed, as with *HandshakeError and
	// *TooLargeError), matches ErrInterrupted (possibly executed), or is a *RemoteError from
	// the handler. It also matches ctx.Err() if ctx ended the call, and ErrClosed if Close did.
	Call(ctx context.Context, to, method string, req []byte) ([]byte, error)
	// OpenStream opens a stream. Its errors match ErrUnreachable. ctx governs the stream's
	// whole lifetime: when it is done, the stream breaks at both ends. As for Call, an error also
	// matches ctx.Err() or ErrClosed if that is the cause.
	OpenStream(ctx context.Context, to, method string) (Stream, error)
	// Stats returns the transport's counters, which start at zero and never decrease. Calls, Refused
	// and FramesDropped are required. The others may stay zero.
	Stats() Stats
	// Close stops the transport immediately. It cancels handlers' contexts, drops queued data,
	// and waits for all handlers and goroutines to return. It is idempotent, and later calls
	// also wait. Calls and streams in progress, in either direction, fail with ErrInterrupted.
	// Close may be called before Start, and all methods may be called after it.
	Close() error
}
