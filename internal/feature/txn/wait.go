package txn

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

const (
	// maxDeliveryWait bounds the wait of Commit for the delivery. It outlasts an election. Commit does
	// not wait at all for a target to which its coordinator has delivered nothing for that long.
	maxDeliveryWait = 5 * time.Second

	// These bound the wait for all transactions of a shared commit.
	minSharedWait = 50 * time.Millisecond
	maxSharedWait = time.Second
)

// awaitDelivery waits until the records of a committed transaction are in their partitions, so that no later write
// overtakes them. It returns no error, because a caller would respond to one by repeating the transaction.
func (tx *Tx) awaitDelivery(ctx context.Context) {
	a := tx.attempt
	if a.awaited || len(a.targets) == 0 {
		return
	}
	a.awaited = true

	began := time.Now()
	if a.shared != nil && a.shared.succeeds(ctx) {
		a.delivered = true
		return
	}

	ctx, cancel := clock.CancelAfter(ctx, maxDeliveryWait-time.Since(began))
	defer cancel()

	r, err := a.by.insist(ctx, a.waitRequest(a.by.service.lenientWait()))
	a.delivered = err == nil && r.Status == txnstate.OK
	if err != nil || r.Status == txnstate.Stalled {
		a.by.service.undelivered.Add(1)
	}
}

// lenientWait returns the request with which a commit waits.
func (s *Service) lenientWait() txnstate.Op {
	if s.env.Meta.ClusterVersion() < since.StalledTargets {
		return txnstate.OpWait
	}
	return txnstate.OpAwait
}

// waitRequest returns the encoded request that waits for the output of a committed attempt.
func (a *attempt) waitRequest(op txnstate.Op) []byte {
	q := txnstate.Request{Op: op, Mark: a.mark}

	// The mark also covers the output of other transactions, which must not delay this one.
	if a.shared != nil {
		for _, to := range a.targets {
			q.Items = append(q.Items, copystate.Item{To: to})
		}
	}
	return q.Encode()
}

// A sharedWait waits for all transactions of a commit with one request. One unavailable target can
// hold that up, so it ends early, and each transaction then waits for its own targets.
type sharedWait struct {
	done      chan struct{}
	delivered bool // valid once done is closed
}

// startSharedWait begins to wait for the output of a successful commit.
func (p *Pool) startSharedWait(r result) *sharedWait {
	w := &sharedWait{done: make(chan struct{})}

	// A delivery takes about as long as the commit did, also on a far link or a busy node.
	limit := min(max(4*r.took, minSharedWait), maxSharedWait)

	p.spawn(func() {
		defer close(w.done)
		ctx, cancel := clock.CancelAfter(p.base.lifetime, limit)
		defer cancel()

		response, err := r.by.call(ctx, txnstate.Request{Op: p.base.service.lenientWait(), Mark: r.mark}.Encode())
		w.delivered = err == nil && response.Status == txnstate.OK
	})
	return w
}

// succeeds reports whether w finds all records delivered before ctx ends.
func (w *sharedWait) succeeds(ctx context.Context) bool {
	select {
	case <-w.done:
		return w.delivered
	case <-ctx.Done():
		return false
	}
}

// Wait implements stele.Tx.Wait.
func (tx *Tx) Wait(ctx context.Context) error {
	a := tx.attempt
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case a == nil || !notify.Closed(a.done) || a.err != nil:
		return errNotCommitted
	case a.delivered || len(a.targets) == 0:
		return nil
	}

	r, err := a.by.insist(ctx, a.waitRequest(txnstate.OpWait))

	// The coordinator knows only that some output was discarded. The metadata tells whether it may be this transaction's.
	if err == nil && r.Status == txnstate.Discarded {
		meta := tx.t.service.env.Meta
		if err = meta.Barrier(ctx); err == nil {
			return outbox.CheckTargets(meta, a.targets...)
		}
	}
	if err != nil {
		return raftlog.Unknown(fmt.Errorf("txn: wait for delivery: %w", err))
	}
	return nil
}
