package topic

import (
	"context"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/request"
)

// Operation is a piece of work that a host can trace, as far as it is known when
// it begins.
//
//	Name           where                 inside of        lasts until
//	produce        a producer's node     the caller's     the answer; with ProduceAsync, the callback
//	forward        a producer's node     produce          the leader's node has answered, or is not waited for
//	commit         the leader's node     produce,forward  a quorum has the batch, or it is refused
//	fetch          a reader's node       the caller's     there are records
//	create topic   the caller's node     the caller's     the topic has leaders
//	delete topic   the caller's node     the caller's     the topic is gone
//
// A batch of several calls is inside of the first one's operation. What is sent
// again is forwarded, or committed, again. A commit at another node is inside of
// a forward as far as the host's network carries the context's values. Batches
// that share a request carry the values of the first.
type Operation struct {
	Name      string
	Topic     string
	Partition int            // -1: of the whole topic, or not known yet
	Records   int            // that are appended; 0 for the others
	Bytes     int            // of the records, or of the encoded batch, or that are asked for
	Leader    raftlog.NodeID // that a batch is sent to; 0 for the others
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

// Trace is told of the beginning of an operation. ctx has the values of the
// context that the operation is inside of. It returns what takes the place of
// ctx, with a value more for example, and a function that is called once with
// the outcome when the operation has ended; nil stands for ctx, and for no
// interest in the end.
//
// Both functions are called from many goroutines, some of which hold locks or
// are needed by others. They return at once and call nothing of this library.
// A panic in either is recovered and logged, and the operation continues.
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
