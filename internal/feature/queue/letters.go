package queue

import (
	"context"
	"iter"
	"strconv"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// DeadLetters implements stele.Queue.DeadLetters.
func (q *Queue) DeadLetters(ctx context.Context, from topic.Start) iter.Seq2[DeadLetter, error] {
	return q.listLetters(ctx, from, true)
}

// WaitingLetters implements stele.Queue.WaitingLetters.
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

	ident.Hide(&l.Record)

	// The record's bytes belong to the view, which the scan reuses.
	l.Record = batch.CloneRecord(l.Record)
	return l
}

// CountLetters implements stele.Queue.CountLetters.
func (q *Queue) CountLetters(ctx context.Context) (n int, err error) {
	defer q.annotate(&err, "count the dead letters of")
	if err := q.service.check(ctx); err != nil {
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

// Redrive implements stele.Queue.Redrive.
func (q *Queue) Redrive(ctx context.Context) (n int, err error) {
	defer q.annotate(&err, "redrive")
	return q.settleAll(ctx, false, nil)
}

// RedriveIf implements stele.Queue.RedriveIf.
func (q *Queue) RedriveIf(ctx context.Context, match func(DeadLetter) bool) (n int, err error) {
	defer q.annotate(&err, "redrive")
	return q.settleIf(ctx, false, match)
}

// DiscardIf implements stele.Queue.DiscardIf.
func (q *Queue) DiscardIf(ctx context.Context, match func(DeadLetter) bool) (n int, err error) {
	defer q.annotate(&err, "discard dead letters of")
	return q.settleIf(ctx, true, match)
}

// RedriveLetter implements stele.Queue.RedriveLetter.
func (q *Queue) RedriveLetter(ctx context.Context, offset storage.Offset) (redriven bool, err error) {
	defer q.annotate(&err, "redrive")
	return q.settleOne(ctx, false, offset)
}

// DiscardLetter implements stele.Queue.DiscardLetter.
func (q *Queue) DiscardLetter(ctx context.Context, offset storage.Offset) (err error) {
	defer q.annotate(&err, "discard a dead letter of")
	if err := q.service.check(ctx); err != nil {
		return err
	}
	_, err = q.settleOne(ctx, true, offset)
	return err
}
