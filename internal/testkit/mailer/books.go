package mailer

import (
	"context"
	"fmt"

	"github.com/stelelog/stele"
)

// Books is all that a cluster stores of a mailer that has finished its jobs.
type Books struct {
	End     stele.Offset // of the jobs' topic
	Letters []Letter

	Acked, Canceled, Dropped int64 // the queue's totals; Dropped has the removed and the discarded jobs
}

// A Letter is a job that has ended without success.
type Letter struct {
	Job    Job
	Offset stele.Offset // of the job
	Fate   Fate
}

// A Fate is how a job has ended.
type Fate string

const (
	acked     Fate = "acknowledged"
	rejected  Fate = "rejected"
	canceled  Fate = "canceled"
	exhausted Fate = "exhausted"
)

// Read resumes all tenants and returns the books. It fails while a job or a letter is still to come.
func (m *Mailer) Read(ctx context.Context) (*Books, error) {
	if err := m.checkIdle(ctx); err != nil {
		return nil, err
	}
	status, err := m.queue.Status(ctx)
	if err != nil {
		return nil, err
	}

	books := &Books{Acked: status.Acked, Canceled: status.Canceled, Dropped: status.Removed + status.Discarded}
	for l, err := range m.queue.DeadLetters(ctx, stele.Start{}) {
		if err != nil {
			return nil, err
		}
		books.Letters = append(books.Letters, Letter{Job: decode(l.Value), Offset: l.Origin.Offset, Fate: fateOf(l)})
	}

	offsets, err := m.node.Offsets(ctx, Jobs)
	if err != nil {
		return nil, err
	}
	if len(offsets) != 1 {
		return nil, fmt.Errorf("the topic has got %d partitions", len(offsets))
	}
	books.End = offsets[0].End

	// The letter of a canceled job may wait for the job's turn.
	if ended := books.Acked + books.Dropped + int64(len(books.Letters)); status.Depth > 0 || ended < int64(books.End) {
		return nil, fmt.Errorf("%d of %d jobs have ended, %d with a letter: %+v", ended, books.End, len(books.Letters), status)
	}
	return books, nil
}

// checkIdle resumes the paused tenants, and fails unless the queue lists none.
func (m *Mailer) checkIdle(ctx context.Context) error {
	all, err := m.queue.Tenants(ctx)
	if err != nil {
		return err
	}

	for _, t := range all.List {
		if !t.Paused {
			continue
		}
		if err := m.resume(ctx, t.Name); err != nil {
			return err
		}
	}

	if all.Count > 0 || all.Unread > 0 {
		return fmt.Errorf("the queue is busy: %+v", all)
	}
	return nil
}

func fateOf(l stele.QueueDeadLetter) Fate {
	switch {
	case l.Error == "canceled":
		return canceled
	case l.Rejected:
		return rejected
	}
	return exhausted
}
