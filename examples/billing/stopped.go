package main

// A charge that fails holds up its own account, until it succeeds or an operator skips it.

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// stoppedAfter is how long a charge may wait before its account is reported.
const stoppedAfter = time.Minute

var errNotPending = errors.New("the charge is not pending")

// skip gives up a charge that has not been applied, whether its job is still retried or was canceled.
func (b *billing) skip(ctx context.Context, account AccountID, id string) error {
	_, err := b.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
		if err := b.takePending(ctx, tx, account, id); err != nil {
			return err
		}
		return events.ProduceIn(tx, Event{Account: account, Kind: "skipped", Charge: id})
	})
	if err != nil {
		return err
	}

	// The job now does nothing, and lets the account go on. If this call fails, its next retry does that.
	_, _ = b.queue.RetryNow(ctx, func(job stele.QueueJob) bool { return string(job.Key) == account.String() })
	return nil
}

// A Stop is an account with overdue charges.
type Stop struct {
	Pending       // the oldest
	Waiting int64 // overdue charges, with the oldest
}

// stopped lists the accounts that have a charge which has been pending for stoppedAfter. It asks the store and not
// the queue, which knows nothing of a job that was canceled.
func (b *billing) stopped(ctx context.Context) ([]Stop, error) {
	stops := []Stop{}
	var oldest kv.Revision // of the last stop
	for e, err := range b.pending.All(ctx, pendingPrefix) {
		if err != nil {
			return nil, err
		}
		if time.Since(e.Value.Since) < stoppedAfter {
			continue
		}

		// The keys of an account are adjacent, but sorted by ID.
		if len(stops) == 0 || stops[len(stops)-1].Charge.Account != e.Value.Charge.Account {
			stops = append(stops, Stop{})
		}
		stop := &stops[len(stops)-1]
		if stop.Waiting++; stop.Waiting == 1 || e.Revision < oldest {
			stop.Pending = e.Value
			oldest = e.Revision
		}
	}
	return stops, nil
}

// logStopped is a recurring job, so that no account stops in silence.
func (b *billing) logStopped(ctx context.Context, _ time.Time) error {
	stops, err := b.stopped(ctx)
	if len(stops) > 0 {
		log.Printf("stopped accounts: %d, such as %s; see GET /stopped", len(stops), stops[0].Charge.Account)
	}
	return err
}
