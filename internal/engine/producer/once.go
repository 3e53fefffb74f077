package producer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/machine/messageid"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A queueKind selects one of a producer's queues for a partition. Batches with message IDs have no
// sequence numbers and cannot hold other records, so they travel apart. Their calls are
// synchronous and of one record, and need no order.
type queueKind uint8

const (
	plainQueue queueKind = iota
	writeQueue           // records with message IDs
	probeQueue           // lookups of message IDs after the topic has grown
)

// A queueKey identifies an open queue.
type queueKey struct {
	wire.Address
	queueKind queueKind
}

// A message is the state of one ProduceOnce. See package messageid for the protocol.
type message struct {
	record [1]record.Record
	header [1]record.Header // backs the record's headers if it has no others

	terms messageid.Terms // deduplication parameters of the current call; Writer is not set

	// Set under the queue's lock, before the call ends:
	status  messageid.Status
	inDoubt bool // an attempt without a response may yet append the record
}

func newMessage(id string, r record.Record) *message {
	m := &message{record: [1]record.Record{r}, header: [1]record.Header{{Key: messageid.Header, Value: []byte(id)}}}
	m.record[0].Headers = m.header[:]
	if len(r.Headers) > 0 {
		m.record[0].Headers = slices.Concat(r.Headers, m.header[:])
	}
	return m
}

// ProduceOnce implements stele.Producer.ProduceOnce.
func (p *Producer) ProduceOnce(ctx context.Context, topic, id string, r record.Record) (at record.Position, duplicate bool, err error) {
	m := newMessage(id, r)
	if p.env.Trace != nil {
		var end func(error)
		ctx, end = p.traceProduce(ctx, topic, -1, m.record[:])
		defer func() { end(err) }()
	}
	m.record[0] = p.env.Propagator.Carry(ctx, topic, m.record[:])[0]
	admit.DropSkipHeaders(ctx, &m.record[0])

	switch {
	case id == "" || len(id) > messageid.MaxID:
		err = &metastore.InvalidError{
			Field:   "id",
			Value:   fmt.Sprintf("%d bytes", len(id)),
			Allowed: fmt.Sprintf("1 to %d bytes", messageid.MaxID),
		}
	case p.cfg.Name != "":
		err = &metastore.InvalidError{
			Field:   "ProducerConfig.Name",
			Value:   p.cfg.Name,
			Allowed: "none for ProduceOnce, which is not fenced",
		}
	default:
		at, err = p.produceOnce(ctx, topic, m)
	}
	if err == nil {
		return at, m.status == messageid.Duplicate, nil
	}

	if m.inDoubt && !request.IsUnknown(err) {
		err = raftlog.Unknown(wire.WithoutOutcome(request.Wrap("the record may have been appended", err)))
	}
	return record.Position{Partition: at.Partition, Offset: record.NoOffset}, false, request.Explain(ctx, err, "produce to %q", topic)
}

// produceOnce appends m unless its ID is known, and starts again whenever the local metadata proves
// outdated.
func (p *Producer) produceOnce(ctx context.Context, topic string, m *message) (at record.Position, err error) {
	var last *topicView
	for {
		v, err := p.prepare(ctx, topic, m.record[:])
		if err != nil {
			return at, err
		}

		unchanged := last != nil && last.topic.Incarnation == v.topic.Incarnation && last.topic.Config == v.topic.Config
		switch window := v.topic.Config.DeduplicationWindow; {
		case window == 0 && unchanged:
			return at, &metastore.InvalidError{
				Field:   "TopicConfig.DeduplicationWindow",
				Value:   "0",
				Allowed: "1s or more for ProduceOnce",
			}
		case unchanged: // a forced recovery has lost the metadata of added partitions
			return at, raftlog.Refused(fmt.Errorf("topic: the topic once had more than %d partitions: add them again", len(v.queues)))
		case window != 0:
			if at, err = p.place(ctx, v, m); err != nil || m.status != messageid.Fenced {
				return at, p.unlessReplaced(ctx, topic, v.topic.Incarnation, err)
			}
		}

		if err := p.barrier(ctx); err != nil {
			return at, err
		}
		last = v
	}
}

func (p *Producer) barrier(ctx context.Context) error {
	ctx, cancel := request.Bind(ctx, p.env.Life)
	defer cancel()
	return request.ReadError(request.MapClosed(ctx, p.env.Topics.Barrier(ctx)))
}

// place looks for m's ID in the partitions that m mapped to earlier, and then writes it.
func (p *Producer) place(ctx context.Context, v *topicView, m *message) (record.Position, error) {
	key := m.record[0].Key
	if key == nil {
		key = m.header[0].Value
	}
	n := uint32(len(v.queues))
	home := PartitionOf(key, n)

	m.terms = messageid.Terms{
		Mode:       messageid.Probe,
		Window:     uint32(v.topic.Config.DeduplicationWindow.Milliseconds()),
		Partitions: n,
	}
	for _, earlier := range v.topic.EarlierPartitions() {
		old := PartitionOf(key, earlier)
		if old == home {
			continue
		}
		q := p.openQueue(v, old, probeQueue)
		if q.cleared.Load() == n {
			continue
		}

		switch at, err := p.sendMessage(ctx, q, m, []record.Record{{Headers: m.header[:]}}); {
		case err != nil:
			return at, notSent(err)
		case m.status == messageid.Cleared:
			q.cleared.Store(n)
		case m.status != messageid.Absent:
			return at, nil
		}
	}

	m.terms.Mode = messageid.Write
	return p.sendMessage(ctx, p.openQueue(v, home, writeQueue), m, m.record[:])
}

// sendMessage makes one call for m, and sets m.status if that succeeds.
func (p *Producer) sendMessage(ctx context.Context, q *queue, m *message, records []record.Record) (at record.Position, err error) {
	_, size := fitting(records, q.limit())
	c := p.calls.get(records, size)
	c.message = m
	at.Partition = q.Partition
	switch at.Offset, err = p.send(ctx, q, c); {
	case err != nil:
	case m.status == messageid.Duplicate:
		p.env.Stats.Duplicates.Add(1)
	case m.status == messageid.Full:
		p.env.Stats.DeduplicationFull.Add(1)
		err = q.annotate(record.ErrDeduplicationFull)
	}
	return at, err
}

// withTerms adds the deduplication parameters to a batch, as an optional header field.
func withTerms(data []byte, terms messageid.Terms) []byte {
	var body [messageid.TermsSize]byte
	return batch.Of(data).WithClause(batch.ClauseMessageIDs, terms.Append(body[:0])).Bytes()
}

// answerLocked ends the calls of a batch with message IDs. Without results, all of its
// records were appended.
func (q *queue) answerLocked(out []completion, b *pendingBatch, base storage.Offset, results messageid.Results) []completion {
	appended := 0
	next := 0
	for i, c := range b.calls {
		if b.counts[i] == 0 { // withdrawn
			continue
		}

		r := messageid.Result{Status: messageid.Appended, Offset: base + storage.Offset(next)}
		if results != nil {
			r = results[next]
		}
		next++
		if r.Status == messageid.Appended {
			appended++
		}

		if c != nil {
			c.message.status = r.Status
			c.message.inDoubt = c.message.inDoubt || b.unknown
			c.state = callEnded
			b.calls[i] = nil
			out = append(out, completion{c, result{base: r.Offset}})
		}
	}

	s := q.p.env.Stats
	if appended > 0 {
		s.Batches.Add(1)
		s.Records.Add(uint64(appended))
		s.Bytes.Add(uint64(len(b.data)) * uint64(appended) / uint64(b.count))
	}
	return q.removeLocked(out, b, base, nil)
}

// resultsOf separates the results of b's records from the failure of an attempt.
func resultsOf(b *pendingBatch, err error) (messageid.Results, error) {
	results, ok := errors.AsType[messageid.Results](err)
	switch {
	case !ok:
		return nil, err
	case len(results) != b.count:
		return nil, raftlog.Unknown(wire.Malformed("%d results for %d records", len(results), b.count))
	}
	return results, nil
}

// failedMessagesLocked handles a failed attempt to append a batch with message IDs.
func (q *queue) failedMessagesLocked(out []completion, b *pendingBatch, err error) []completion {
	if raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
		return q.removeLocked(out, b, record.NoOffset, err)
	}
	b.unknown = b.unknown || (q.queueKind == writeQueue && request.IsUnknown(err))
	q.mu.recovering = true
	return out
}

// giveUpMessagesLocked ends the batches that have had an unknown outcome for half the deduplication
// window. A later resend might arrive after the partition has forgotten the IDs of the first copy.
func (q *queue) giveUpMessagesLocked(out []completion) []completion {
	for _, b := range slices.Clone(q.mu.batches) {
		if b.unknown && time.Since(b.since) > time.Duration(b.terms.Window)*time.Millisecond/2 {
			err := request.WithReason(errHalfWindow, q.mu.last)
			out = q.removeLocked(out, b, record.NoOffset, err)
		}
	}
	return out
}

var errHalfWindow = raftlog.Unknown(errors.New("topic: no acknowledgement within half of the deduplication window"))
