package topic

import (
	"context"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/trace"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// An Operation describes the start of a unit of work that the host can trace.
//
//	Name           runs on           parent            ends when
//	produce        producer's node   the caller        it returns, or its callback is called
//	forward        producer's node   produce           the leader responds or is given up on
//	commit         leader's node     produce, forward  a quorum has the batch, or it is rejected
//	fetch          reader's node     the caller        records are available
//	create topic   caller's node     the caller        the topic has leaders
//	delete topic   caller's node     the caller        the topic is deleted
//	transaction    caller's node     the caller        Commit returns
//	process        handler's node    the record        the handler of a queue or group returns
//
// The last two are reported only if the node has a [Propagator].
//
// A batch shared by several calls is a child of the first. Each retry is another forward or
// commit. A remote commit is a child of its forward if the host's transport propagates context
// values. Batches that share a request carry the values of the first.
type Operation struct {
	Name      string
	Topic     string
	Partition int            // -1 for a whole topic, or if not yet chosen
	Records   int            // number appended or processed; 0 for other operations
	Bytes     int            // size of the records or the encoded batch, or the limit of a fetch
	Leader    raftlog.NodeID // destination of a batch; 0 for other operations
	Consumer  string         // the queue or group that processes a record; empty for other operations
	Offset    storage.Offset // of that record; 0 for other operations
}

// The names of operations.
const (
	OpProduce       = request.OpProduce
	OpForward       = request.OpForward
	OpCommit        = request.OpCommit
	OpFetch         = request.OpFetch
	OpCreateTopic   = request.OpCreateTopic
	OpDeleteTopic   = request.OpDeleteTopic
	OpUndeleteTopic = request.OpUndeleteTopic
	OpTransaction   = trace.OpTransaction
	OpProcess       = trace.OpProcess
)

// A Trace is called when an operation begins, with the context of its parent. It returns the
// operation's context, or nil to keep ctx, and a function, which may be nil, that is called
// once with the result.
//
// Both functions are called concurrently, at times with locks held. They must not block or call
// this library. A panic in either is recovered and logged, and the operation continues.
type Trace func(ctx context.Context, op Operation) (context.Context, func(err error))

// internal adapts t, which may be nil.
func (t Trace) internal() request.Trace {
	if t == nil {
		return nil
	}
	return func(ctx context.Context, op request.Operation) (context.Context, func(error)) {
		return t(ctx, Operation(op))
	}
}

// A Propagator carries trace context in the headers of records, from the calls that write them to
// the handlers of consumer groups and queues. Its methods are called concurrently, on the goroutine
// of the call or handler. A panic in either is logged, and the record goes on without its trace.
type Propagator interface {
	// Inject returns the headers that describe the trace of ctx, or none. Producers, transactions,
	// ingress and schedulers add them to each record, in place of those with the same keys, unless
	// that would make the record too large for its topic.
	Inject(ctx context.Context) []Header
	// Extract returns a context, derived from ctx, that continues the trace in a record's headers.
	// It must not modify them.
	Extract(ctx context.Context, headers []Header) context.Context
}

// propagator adapts and guards c.Propagator. It returns nil if there is none.
func (c *Config) propagator() *trace.Propagator {
	if c.Propagator == nil {
		return nil
	}

	host := c.Propagator
	site := hostcall.NewSite(c.Logger, "Propagator")
	return &trace.Propagator{
		Meta:  c.Meta,
		Limit: c.limit(),
		Begin: c.Trace.internal().Begin,
		Inject: func(ctx context.Context) (headers []Header) {
			site.Run(func() { headers = host.Inject(ctx) })
			return headers
		},
		Extract: func(ctx context.Context, headers []Header) (continued context.Context) {
			site.Run(func() { continued = host.Extract(ctx, headers) })
			if continued == nil {
				return ctx
			}
			return continued
		},
	}
}
