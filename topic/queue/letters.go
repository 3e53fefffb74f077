package queue

import (
	"context"
	"iter"
	"strconv"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/deliver/deadletter"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/machine/queuestate"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A DeadLetter is a record that a queue has copied to its dead-letter topic. The caller owns it.
//
// In that topic, the record has these headers:
//
//	stele-topic, stele-partition, stele-offset, stele-queue  where the job came from
//	stele-attempts  the number of deliveries
//	stele-reason    rejected or exhausted
//	stele-error     the first 512 bytes of the last attempt's error, if there was one
type DeadLetter struct {
	topic.Record                // without the headers that the queue added
	Offset       storage.Offset // in partition 0 of the dead-letter topic
	Origin       topic.Position // in the queue's topic
	// Time is when the letter was appended to the dead-letter topic. That is when the job failed,
	// unless the topic was unavailable then.
	Time     time.Time
	Attempts int
	Rejected bool   // by a worker; otherwise its attempts were exhausted
	Error    string // of the last attempt, if the worker gave one
	// Redriven reports that the letter no longer waits: it was sent back, unless Discarded is set too.
	Redriven bool
	// Discarded reports that it was given up. Each partition remembers this for its last 1,024 runs of letters.
	Discarded bool
}

// DeadLetters iterates over all of the queue's dead letters, oldest first, up to the present end of the
// dead-letter topic. An error ends the iteration. If the queue has no dead-letter topic, that is a
// *metastore.InvalidError.
func (q *Queue) DeadLetters(ctx context.Context, from topic.Start) iter.Seq2[DeadLetter, error] {
	return q.listLetters(ctx, from, true)
}

// WaitingLetters is like DeadLetters, but has only those that were neither redriven nor discarded.
// From cluster version 7, it does not read long runs of the others.
func (q *Queue) WaitingLetters(ctx context.Context, from topic.Start) iter.Seq2[DeadLetter, error] {
	return q.listLetters(ctx, from, false)
}

func (q *Queue) listLetters(ctx context.Context, from topic.Start, all bool) iter.Seq2[DeadLetter, error] {
	return func(yield func(DeadLetter, error) bool) {
		m, err := q.openMailbox(ctx, from)
		if err == nil {
			err = m.list(ctx, all, func(l DeadLetter) bool { return yield(l, nil) })
		}
		if err != nil {
			q.annotate(&err, "list the dead letters of")
			yield(DeadLetter{}, unchanged(err))
		}
	}
}

func (m *mailbox) list(ctx context.Context, all bool, yield func(DeadLetter) bool) error {
	var skip copystate.Ranges
	if !all {
		skip = m.settledEverywhere(ctx)
	}

	unread := 0 // the partitions whose ledgers were not known at their first letter
	return m.scan(ctx, skip, func(v *topic.View) (more bool, _ error) {
		p, ours := m.targetOf(v.Record())
		if !ours {
			return true, nil
		}

		// A few letters are not to wait for all partitions. tryKnowAll runs once, since it may wait for one that is down.
		if all && !m.targets[p].known {
			if unread++; unread == singleReads+1 {
				m.tryKnowAll(ctx)
			}
		}
		if err := m.know(ctx, p); err != nil {
			return false, err
		}
		return (!all && m.targets[p].Settled.Has(v.Offset())) || yield(m.letterAt(v, p)), nil
	})
}

// letterAt returns a copy of the current record of v, which is a letter of partition p.
func (m *mailbox) letterAt(v *topic.View, p uint32) DeadLetter {
	r := v.Record()
	ledger := &m.targets[p].Ledger
	number := func(key string) int64 {
		n, _ := strconv.ParseInt(lastHeader(r, key), 10, 64) // anyone may write to the topic
		return n
	}

	l := DeadLetter{
		Record:    deadletter.Strip(*r),
		Offset:    v.Offset(),
		Origin:    topic.Position{Partition: p, Offset: storage.Offset(number(deadletter.Offset))},
		Time:      v.AppendTime(),
		Attempts:  int(number(deadletter.Attempts)),
		Rejected:  lastHeader(r, deadletter.Reason) == "rejected",
		Error:     lastHeader(r, deadletter.Error),
		Redriven:  ledger.Settled.Has(v.Offset()),
		Discarded: ledger.Discarded.Has(v.Offset()),
	}

	// The record's bytes belong to the view, which the scan reuses.
	l.Record = batch.CloneRecord(l.Record)
	return l
}

// CountLetters returns the number of dead letters that wait, or 10,000 if there are that many or
// more. It is 0 without a dead-letter topic. It reflects the calls that have returned before, and needs that
// topic, all partitions of the queue and cluster version 7.
func (q *Queue) CountLetters(ctx context.Context) (n int, err error) {
	defer q.annotate(&err, "count the dead letters of")
	if err := q.service.requireVersion(ctx, since.DeadLetterLedgers); err != nil {
		return 0, err
	}
	response, err := q.service.call(ctx, q.home, queuestate.Op{Kind: kindLetters, Queue: q.id})
	if err != nil {
		return 0, unchanged(err)
	}
	d := newDecoder(response)
	n = int(d.UvarintMax(status.MaxLetters))
	return n, d.End()
}

// Redrive sends the queue's waiting dead letters back to it and returns their number. It
// takes those that are in the dead-letter topic when it is called. No letter is sent twice,
// so it is safe to repeat after an error or to call on several nodes.
// The dead-letter topic keeps them. Concurrent calls each count the letters that they
// sent; only if one of them loses a response can both count a letter.
//
// Each record is appended to its original partition and starts again at attempt 1.
// Only this queue gets it. Other queues, consumer groups, topic readers and child topics skip it.
// A topic.Reader and Kafka clients get every offset, and see it with the header stele-redrive.
//
// If the queue has no dead-letter topic, Redrive returns a *metastore.InvalidError.
//
// Readers of a mirror's destination skip the appended record in the same way.
func (q *Queue) Redrive(ctx context.Context) (n int, err error) {
	defer q.annotate(&err, "redrive")
	return q.settleAll(ctx, false, func(DeadLetter) bool { return true })
}

// RedriveIf is like Redrive, for the waiting letters that match selects. It calls match once for each, oldest
// first, on the calling goroutine. match must not change the letter. It needs cluster version 7.
//
// Each partition remembers the letters that no longer wait in up to 131,072 separate runs, and backups
// include them.
func (q *Queue) RedriveIf(ctx context.Context, match func(DeadLetter) bool) (n int, err error) {
	defer q.annotate(&err, "redrive")
	return q.settleIf(ctx, false, match)
}

// DiscardIf is like RedriveIf, but gives the letters up: they no longer wait, and cannot be redriven.
// The dead-letter topic keeps their records.
func (q *Queue) DiscardIf(ctx context.Context, match func(DeadLetter) bool) (n int, err error) {
	defer q.annotate(&err, "discard dead letters of")
	return q.settleIf(ctx, true, match)
}

// RedriveLetter sends back the dead letter with a DeadLetter.Offset, as Redrive does for all. A letter that
// was sent before is not sent again. If the queue has no such letter, or it was discarded, the error is a
// *metastore.InvalidError.
//
// It reports whether the letter now counts as Redriven, which from cluster version 7 it always does. Below
// that version, a partition remembers only how far it has had its letters. While an older one waits, each
// call appends a copy and returns false, and a later Redrive still sends the letter.
func (q *Queue) RedriveLetter(ctx context.Context, offset storage.Offset) (redriven bool, err error) {
	defer q.annotate(&err, "redrive")
	return q.settleOne(ctx, false, offset)
}

// DiscardLetter gives up the dead letter with a DeadLetter.Offset, as DiscardIf does. It is safe to repeat.
// If the queue has no such letter, or it was redriven, the error is a *metastore.InvalidError. It needs
// cluster version 7.
func (q *Queue) DiscardLetter(ctx context.Context, offset storage.Offset) (err error) {
	defer q.annotate(&err, "discard a dead letter of")
	if err := q.service.requireVersion(ctx, since.DeadLetterLedgers); err != nil {
		return err
	}
	_, err = q.settleOne(ctx, true, offset)
	return err
}
