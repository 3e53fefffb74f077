package main

// A charge waits in two lines in the store: in that of its account until the charges before it are done,
// and then in that of its tenant. A tenant with a line has one job in the queue, its turn. The turn moves
// a few charges to the queue, and goes to the back itself.
//
// So the queue has at most one charge of each account, and a charge that fails holds up its own account
// alone. A tenant's backlog waits in the store, where it delays no other tenant.

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/stelelog/stele/topic/kv"
)

const (
	chargesPerTurn = 4
	stoppedAfter   = time.Minute // without progress, an account is reported

	accountLines = "line/account/"
	tenantLines  = "line/tenant/"
)

var errNotFirst = errors.New("the charge is not the first that waits in its account")

// A Job is either a tenant's turn or a charge.
type Job struct {
	Turn   string `json:",omitempty"` // the tenant
	Charge Charge `json:",omitzero"`
}

func accountLine(id AccountID) string { return accountLines + id.String() }
func tenantLine(tenant string) string { return tenantLines + tenant }

// lineUp puts a charge behind the others of its account.
func (b *billing) lineUp(ctx context.Context, tx *kv.Tx, c Charge) error {
	first, err := b.push(ctx, tx, accountLine(c.Account), c)
	if err != nil || !first {
		return err
	}
	return b.awaitTurn(ctx, tx, c)
}

// awaitTurn puts the first charge of an account behind the others of its tenant.
func (b *billing) awaitTurn(ctx context.Context, tx *kv.Tx, c Charge) error {
	first, err := b.push(ctx, tx, tenantLine(c.Account.Tenant), c)
	if err != nil || !first {
		return err
	}
	return jobs.ProduceIn(tx, Job{Turn: c.Account.Tenant})
}

// runJob is the queue's handler. Its changes are committed once for each job.
func (b *billing) runJob(ctx context.Context, tx *kv.Tx, job Job) error {
	if job.Turn != "" {
		return b.takeTurn(ctx, tx, job.Turn)
	}

	err := b.finish(ctx, tx, job.Charge.Account, job.Charge.ID, b.apply)
	if errors.Is(err, errNotFirst) {
		return nil // it was skipped
	}
	return err
}

// takeTurn enqueues some of a tenant's charges, and its next turn unless the line has ended.
func (b *billing) takeTurn(ctx context.Context, tx *kv.Tx, tenant string) error {
	for range chargesPerTurn {
		c, ok, err := b.front(ctx, tx, tenantLine(tenant))
		if err != nil || !ok {
			return err
		}
		if err := jobs.ProduceIn(tx, Job{Charge: c}); err != nil {
			return err
		}

		if more, err := b.pop(ctx, tx, tenantLine(tenant)); err != nil || !more {
			return err
		}
	}
	return jobs.ProduceIn(tx, Job{Turn: tenant})
}

// finish passes an account's first charge to f if it has the ID, and then lets the next one go on.
func (b *billing) finish(ctx context.Context, tx *kv.Tx, account AccountID, id string, f func(context.Context, *kv.Tx, Charge) error) error {
	c, ok, err := b.front(ctx, tx, accountLine(account))
	if err != nil {
		return err
	}
	if !ok || c.ID != id {
		return errNotFirst
	}
	if err := f(ctx, tx, c); err != nil {
		return err
	}

	if more, err := b.pop(ctx, tx, accountLine(account)); err != nil || !more {
		return err
	}
	next, _, err := b.front(ctx, tx, accountLine(account))
	if err != nil {
		return err
	}
	return b.awaitTurn(ctx, tx, next)
}

// skip gives up an account's first charge, whether its job is still retried, is a dead letter or was discarded.
func (b *billing) skip(ctx context.Context, account AccountID, id string) error {
	_, err := b.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
		return b.finish(ctx, tx, account, id, func(_ context.Context, tx *kv.Tx, c Charge) error {
			return errors.Join(
				events.ProduceIn(tx, Event{Account: account, Kind: "skipped", Charge: c.ID}),
				jobs.ProduceIn(tx, Job{Turn: account.Tenant}), // the lost job may have been the turn, and a spare one is harmless
			)
		})
	})
	return err
}

// A Stop is an account that makes no progress.
type Stop struct {
	Charge  Charge // the first, which holds up the others
	Since   time.Time
	Waiting int64 // charges, with the first
}

// stopped lists the accounts whose first charge has waited for stoppedAfter. It asks the store and not the
// queue, which knows nothing of a job that was canceled or discarded.
func (b *billing) stopped(ctx context.Context) ([]Stop, error) {
	stops := []Stop{}
	for l, err := range b.lines.All(ctx, accountLines) {
		if err != nil {
			return nil, err
		}
		if time.Since(l.Value.Since) < stoppedAfter {
			continue
		}

		first, err := b.charges.Get(ctx, placeKey(l.Key, l.Value.Head))
		if errors.Is(err, kv.ErrNotFound) {
			continue // the line has just moved
		}
		if err != nil {
			return nil, err
		}
		stops = append(stops, Stop{Charge: first.Value, Since: l.Value.Since, Waiting: l.Value.Tail - l.Value.Head})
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
