package queue

import (
	"context"
	"iter"
	"slices"
	"strconv"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/deliver/deadletter"
)

// A DeadLetter is a record that a queue has copied to its dead-letter topic. The caller owns it.
type DeadLetter struct {
	topic.Record                // without the headers that the queue added
	Offset       storage.Offset // in partition 0 of the dead-letter topic
	Origin       topic.Position // in the queue's topic
	Attempts     int
	Rejected     bool   // by a worker; otherwise its attempts were exhausted
	Error        string // of the last attempt, if the worker gave one
	Redriven     bool   // it was sent back, and Redrive skips it
}

// DeadLetters iterates over the queue's dead letters, oldest first, up to the present end of the
// dead-letter topic. An error ends the iteration. If the queue has no dead-letter topic, that is a
// *metastore.InvalidError.
func (q *Queue) DeadLetters(ctx context.Context, from topic.Start) iter.Seq2[DeadLetter, error] {
	return func(yield func(DeadLetter, error) bool) {
		d, err := q.newRedrive(ctx)
		if err == nil {
			err = d.list(ctx, from, func(l DeadLetter) bool { return yield(l, nil) })
		}
		if err != nil {
			q.annotate(&err, "list the dead letters of")
			yield(DeadLetter{}, unchanged(err))
		}
	}
}

func (d *redrive) list(ctx context.Context, from topic.Start, yield func(DeadLetter) bool) (err error) {
	scanErr := d.scan(ctx, from, func(r topic.ReadRecord) bool {
		p, ours := d.targetOf(&r.Record)
		if !ours {
			return true
		}
		t := &d.targets[p]
		if !t.asked {
			t.pending = []topic.ReadRecord{r}
			if err = d.send(ctx, d.partition(p), t); err != nil { // the first call only asks
				return false
			}
			t.pending = nil
		}
		number := func(key string) int64 {
			n, _ := strconv.ParseInt(lastHeader(&r.Record, key), 10, 64) // anyone may write to the topic
			return n
		}
		return yield(DeadLetter{
			Record: deadletter.Strip(r.Record), Offset: r.Offset, Origin: topic.Position{Partition: p, Offset: storage.Offset(number(deadletter.Offset))},
			Attempts: int(number(deadletter.Attempts)), Rejected: lastHeader(&r.Record, deadletter.Reason) == "rejected",
			Error: lastHeader(&r.Record, deadletter.Error), Redriven: r.Offset < t.next,
		})
	})
	if err != nil {
		return err
	}
	return scanErr
}

// RedriveLetter sends back the dead letter with a DeadLetter.Offset, as Redrive does for all. It
// reports whether the letter now counts as Redriven.
//
// The queue remembers only how far it has redriven each partition's letters. The oldest letter of a
// partition that is not Redriven is therefore sent exactly once, and one that is Redriven is not
// sent again. For any other letter, each call appends a copy, and a later Redrive still sends it.
//
// If the queue has no such letter, it returns a *metastore.InvalidError.
func (q *Queue) RedriveLetter(ctx context.Context, offset storage.Offset) (redriven bool, err error) {
	defer q.annotate(&err, "redrive")
	d, err := q.newRedrive(ctx)
	if err != nil {
		return false, err
	}
	var letter *DeadLetter
	older := make([]bool, len(d.targets)) // the partition has an older letter that is not redriven
	err = d.list(ctx, topic.FromStart(), func(l DeadLetter) bool {
		if l.Offset == offset {
			letter = &l
		} else if !l.Redriven && l.Offset < offset {
			older[l.Origin.Partition] = true
		}
		return l.Offset < offset
	})
	if err != nil {
		return false, unchanged(err)
	}
	if letter == nil {
		return false, invalid("offset", int64(offset), "that of one of the queue's dead letters")
	}
	if letter.Redriven {
		return true, nil
	}
	p, record := letter.Origin.Partition, d.addressed(letter.Record)
	if !older[p] {
		d.targets[p].pending = []topic.ReadRecord{{Record: record, Offset: offset}}
		d.flush(ctx)
		return d.targets[p].err == nil, d.targets[p].err
	}
	producer, err := q.service.topics.NewProducer(topic.ProducerConfig{})
	if err != nil {
		return false, err
	}
	defer producer.Close(ctx)
	_, err = producer.ProduceTo(ctx, q.topic, p, record)
	return false, err
}

// targetOf returns the partition that a letter returns to, and whether it is one of this queue.
func (d *redrive) targetOf(r *topic.Record) (partition uint32, ours bool) {
	p, err := strconv.Atoi(lastHeader(r, deadletter.Partition))
	if err != nil || p < 0 || p >= len(d.targets) { // of an earlier topic with this name
		p = 0
	}
	return uint32(p), lastHeader(r, deadletter.Topic) == d.topic && lastHeader(r, deadletter.Queue) == d.settings.Name
}

// addressed returns a letter as it is appended to the queue's topic.
func (d *redrive) addressed(r topic.Record) topic.Record {
	r = deadletter.Strip(r)
	r.Headers = append(slices.Clip(r.Headers), topic.Header{Key: deadletter.Redrive, Value: []byte(d.topic + "/" + d.settings.Name)})
	return r
}
