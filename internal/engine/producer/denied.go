package producer

import (
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/record"
)

// A store's command may write to topics, and a client needs the right to write each. A member denies a request as a
// whole, and names one topic. The queue then withdraws the commands for that topic, and resends the others in their
// order. It sends its pending batches one at a time, so that no new command can get them denied again.

// errSentWithDenied must not wrap the denial, which the other calls of the queue would report as their own.
var errSentWithDenied = raftlog.Retry(errors.New("topic: the batch was sent with a command that was denied"))

// SeparateDenied makes the producer of a store fail only the commands that write to a denied topic. topicsOf returns
// the topics of a command. It must be called before the producer is used.
func (p *Producer) SeparateDenied(topicsOf func(command []byte) []storage.Incarnation) {
	p.topicsOf = topicsOf
}

// deniedLocked handles an attempt that was denied for a topic: it ends the calls of b that write to it, and starts a
// retry of the others. It reports false, and changes nothing, if err is an ordinary failure of all of b.
func (q *queue) deniedLocked(out []completion, b *pendingBatch, err error) ([]completion, bool) {
	denial, ok := errors.AsType[*auth.DeniedError](err)
	if !ok || q.p.topicsOf == nil || denial.Access.Topic == "" {
		return out, false
	}

	// A batch that an earlier attempt may have appended must keep its records, so it cannot be resent. Its calls
	// get only the text of the denial, because a caller would take a DeniedError to mean that nothing was written.
	if b.unknown {
		q.mu.last = errSentWithDenied
		q.mu.recovering = true
		q.mu.renew = true
		return q.removeLocked(out, b, record.NoOffset, fmt.Errorf("a repeat of their batch was refused: %v", err)), true
	}

	// A batch that was denied before has been sent alone, so no other can be the cause.
	denied := q.callsWriting(b, denial.Access.Topic)
	if denied == nil && b.denied {
		return out, false
	}

	for i := range denied {
		if !denied[i] {
			continue
		}
		b.count -= b.counts[i]
		if c := b.calls[i]; c != nil {
			b.calls[i] = nil
			c.state = callEnded
			out = append(out, completion{c, result{record.NoOffset, q.annotate(err)}})
		}
	}
	b.withdrawn = denied
	b.denied = true

	// The member has responded, so a growing pause would only delay the commands that are allowed.
	q.mu.pause = backoff.Request{}
	q.mu.failures = 0
	q.mu.last = errSentWithDenied
	q.mu.aloneBelow = q.mu.built
	q.mu.recovering = true
	return out, true
}

// callsWriting reports for each call of b whether it has a command for a topic. It returns nil if none has.
func (q *queue) callsWriting(b *pendingBatch, topic string) []bool {
	isTopic := func(id storage.Incarnation) bool {
		t, err := q.p.env.Meta.TopicByIncarnation(id)
		return err == nil && t.Name == topic
	}

	records := q.p.env.Builders.GetRecords()
	defer q.p.env.Builders.PutRecords(records)
	records.Reset(batch.Of(b.data))

	writes := make([]bool, len(b.counts))
	for i, count := range b.counts {
		for range count {
			if records.Next() && slices.ContainsFunc(q.p.topicsOf(records.Record().Value), isTopic) {
				writes[i] = true
			}
		}
	}

	if !slices.Contains(writes, true) {
		return nil
	}
	return writes
}
