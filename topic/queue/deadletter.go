package queue

import (
	"bytes"
	"context"
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/deliver/deadletter"
	"github.com/stelelog/stele/topic/internal/deliver/flat"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/copystate"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
	calls "github.com/stelelog/stele/topic/internal/request"
)

// letterBytes is the size after which a batch of dead letters is closed.
const letterBytes = topic.TargetBatchSize / 2

// lastHeader returns the value of r's last header with a key.
func lastHeader(r *topic.Record, key string) string {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

// redriven reports whether Redrive appended r to this topic. If so, it returns the
// queue that r is meant for, and the record as that queue delivers it.
func redriven(r *topic.Record, topicName string) (queue string, original *topic.Record, ok bool) {
	n := len(r.Headers) - 1
	if n < 0 || r.Headers[n].Key != deadletter.Redrive {
		return "", nil, false
	}
	name, ok := bytes.CutPrefix(r.Headers[n].Value, []byte(topicName+"/"))
	stripped := *r
	stripped.Headers = r.Headers[:n]
	return string(name), &stripped, ok
}

// buildLetters encodes the first of letters, and as many more as fit in maxBytes.
func (s *server) buildLetters(letters deadLetters, target ext.Partition, maxBytes int) (span copystate.Span, _ []byte, err error) {
	source := s.leader.Partition()
	from := topic.TopicPartition{Topic: s.topicName(), Partition: source.Index}
	span = copystate.Span{Stream: copystate.Stream{Source: source, Channel: uint64(letters.Channel)}, First: letters.failures[0].Mark}
	var read *chunk
	var batch topic.BatchBuilder
	batch.Reset(s.env.Clock.Now())
	for _, f := range letters.failures {
		record := []byte(f.Body)
		if f.Body == "" {
			if read.record(f.Offset) == nil {
				if read, err = s.readChunk(f.Offset, letterBytes); err != nil {
					return span, nil, err
				}
			}
			record = read.record(f.Offset)
		}
		origin := deadletter.Origin{TopicPartition: from, Offset: f.Offset, Queue: letters.Name, Attempts: int(f.Attempts), Rejected: f.Rejected, Cause: f.Cause}
		r := deadletter.New(flat.Read(newDecoder(record)), origin, topic.MaxRecordSize)
		if batch.Count() > 0 && batch.Size()+r.Size() > maxBytes {
			break
		}
		batch.Append(&r)
		span.Last = f.Mark
	}
	return span, batch.Build(topic.BatchInfo{Incarnation: target.Incarnation}), nil
}

// Redrive sends the queue's dead letters back to it and returns their number. It
// takes those that are in the dead-letter topic when it is called and that no earlier
// call has sent, so it is safe to repeat after an error or to call on several nodes.
// The dead-letter topic keeps them. Concurrent calls each count the letters that they
// sent; only if one of them loses a response can both count a letter.
//
// Each record is appended to its original partition and starts again at attempt 1.
// The topic's other queues skip it. Readers, consumer groups and child topics see it
// as a new record with the header stele-redrive.
//
// If the queue has no dead-letter topic, Redrive returns a *metastore.InvalidError.
func (q *Queue) Redrive(ctx context.Context) (n int, err error) {
	defer q.annotate(&err, "redrive")
	d, err := q.newRedrive(ctx)
	if err != nil {
		return 0, err
	}
	err = d.scan(ctx, topic.FromStart(), func(letter topic.ReadRecord) bool { d.add(ctx, letter); return true })
	d.flush(ctx)
	for _, t := range d.targets {
		n += t.sent
		if err == nil {
			err = t.err
		}
	}
	return n, err
}

// A redrive is one call of Redrive. It relays to each partition a stream whose marks
// are positions in the dead-letter topic, so the partition remembers what it has had.
type redrive struct {
	*Queue
	letters topic.TopicPartition
	stream  copystate.Stream
	epoch   uint32          // of letters
	targets []redriveTarget // by partition
	size    int             // of all that is pending
}

type redriveTarget struct {
	pending []topic.ReadRecord
	asked   bool           // next is known
	next    storage.Offset // the letters below it were sent
	sent    int
	err     error
}

func (q *Queue) newRedrive(ctx context.Context) (*redrive, error) {
	s := q.service
	if err := s.require(ctx, queuestate.V2); err != nil {
		return nil, err
	}
	t, def, err := s.open(ctx, q.topic, q.settings.Name)
	switch {
	case err != nil:
		return nil, err
	case home(t) != q.home:
		return nil, topic.ErrTopicDeleted
	case def.ID != q.id:
		return nil, ErrNotFound
	case def.DeadLetter == "":
		return nil, errNoDeadLetter()
	}
	source, err := s.deadLetterTarget(ctx, def.DeadLetter)
	if err != nil {
		return nil, err
	}
	now, err := s.host.Resume(ctx, source, ext.Mark{})
	// Dead letters name their queue, so the channel does too. The top bit sets it
	// apart from the channels of the dead-letter topic's own queues.
	name := fnv.New64a()
	name.Write([]byte(def.Name))
	return &redrive{
		Queue: q, letters: topic.TopicPartition{Topic: def.DeadLetter}, epoch: now.Epoch,
		stream: copystate.Stream{Source: source, Channel: name.Sum64() | 1<<63}, targets: make([]redriveTarget, len(t.Partitions)),
	}, err
}

// scan reads the dead-letter topic up to its present end, or until yield returns false.
func (d *redrive) scan(ctx context.Context, from topic.Start, yield func(topic.ReadRecord) bool) error {
	r, err := d.service.topics.NewReader(ctx, d.letters, topic.FromEnd())
	if err != nil {
		return err
	}
	end := r.Offset()
	r.Close()
	if r, err = d.service.topics.NewReader(ctx, d.letters, from); err != nil {
		return err
	}
	defer r.Close()
	if r.Offset() >= end {
		return nil
	}
	for letter, err := range r.Records(ctx) {
		if err != nil {
			return err
		}
		if !yield(letter) || letter.Offset+1 >= end {
			break
		}
	}
	return nil
}

func (d *redrive) add(ctx context.Context, letter topic.ReadRecord) {
	r := &letter.Record
	p, ours := d.targetOf(r)
	if !ours {
		return
	}
	if d.size > 0 && d.size+r.Size() > letterBytes {
		d.flush(ctx)
	}
	t := &d.targets[p]
	if t.err != nil || letter.Offset < t.next {
		return
	}
	d.size += r.Size()
	*r = d.addressed(*r)
	t.pending = append(t.pending, letter)
}

// flush sends what is pending. A partition that fails is left out from then on.
func (d *redrive) flush(ctx context.Context) {
	d.size = 0
	_ = eachPartition(len(d.targets), func(p uint32) error {
		t := &d.targets[p]
		for len(t.pending) > 0 && t.err == nil {
			t.err = d.send(ctx, d.partition(p), t)
		}
		t.pending = nil
		return nil
	})
}

// send offers t's pending letters and drops those that the partition then has.
func (d *redrive) send(ctx context.Context, to ext.Partition, t *redriveTarget) error {
	s := d.service
	span, letters := copystate.Span{Stream: d.stream}, t.pending[:1] // without marks it only asks for the last one
	if t.asked {
		mark := func(r topic.ReadRecord) copystate.Mark {
			return copystate.Mark{Epoch: d.epoch, Sequence: uint64(r.Offset) + 1}
		}
		letters = t.pending
		span.First, span.Last = mark(letters[0]), mark(letters[len(letters)-1])
	}
	var b topic.BatchBuilder
	b.Reset(s.env.Clock.Now())
	for i := range letters {
		b.Append(&letters[i].Record)
	}
	last, appended, err := s.sendAgain(ctx, to, span, b.Build(topic.BatchInfo{Incarnation: to.Incarnation}))
	next := ext.Mark{Epoch: last.Epoch, Offset: storage.Offset(last.Sequence)}
	if err == nil && next.Offset > 0 && next.Epoch != d.epoch {
		next, err = s.host.Resume(ctx, d.stream.Source, next)
	}
	if err != nil {
		return fmt.Errorf("partition %d: %w", to.Index, err)
	}
	if appended {
		t.sent += len(letters)
	}
	t.pending = slices.DeleteFunc(t.pending, func(r topic.ReadRecord) bool { return r.Offset < next.Offset })
	t.asked, t.next = true, next.Offset
	return nil
}

// sendAgain repeats copystate.Offer for up to CallTimeout. After an attempt with an unknown
// outcome, the batch counts as appended if the stream ends with it.
func (s *Service) sendAgain(ctx context.Context, to ext.Partition, span copystate.Span, batch []byte) (last copystate.Mark, appended bool, err error) {
	ctx, cancel := clock.WithTimeout(ctx, s.env.Clock, s.env.CallTimeout)
	defer cancel()
	doubt := false
	err = calls.Retrier{Clock: s.env.Clock, Again: calls.Transient, Life: s.env.Life}.Do(ctx, func() (err error) {
		last, appended, err = copystate.Offer(ctx, s.host, to, span, batch)
		doubt = doubt || unknown(err)
		return err
	})
	return last, appended || doubt && last == span.Last && last != copystate.Mark{}, err
}
