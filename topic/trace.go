package topic

import (
	"context"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/request"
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
//
// A batch shared by several calls is a child of the first. Each retry is another forward or
// commit. A remote commit is a child of its forward if the host's transport propagates context
// values. Batches that share a request carry the values of the first.
type Operation struct {
	Name      string
	Topic     string
	Partition int            // -1 for a whole topic, or if not yet chosen
	Records   int            // number appended; 0 for other operations
	Bytes     int            // size of the records or the encoded batch, or the limit of a fetch
	Leader    raftlog.NodeID // destination of a batch; 0 for other operations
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
