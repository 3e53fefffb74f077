package main

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

const day = 24 * time.Hour

// dunning is what happens to an account that stays in debt. Each delay counts from the step before.
var dunning = []struct {
	after time.Duration
	event string
}{
	{3 * day, "reminded"},
	{4 * day, "warned"},
	{7 * day, "suspended"},
}

// A Step is the job that a timer of the workflow becomes.
type Step struct {
	Account AccountID
	Debt    int64 // Account.Debt when the workflow began
	Index   int   // in dunning
}

func timerID(id AccountID) string { return "dunning/" + id.String() }

// updateDunning starts the workflow when an account gets into debt, and cancels it when the debt is paid.
// The caller stores the account.
func updateDunning(tx *kv.Tx, id AccountID, account *Account) error {
	switch {
	case account.Owed > 0 && account.Debt == 0:
		account.Debt = account.Charges
		return scheduleStep(tx, Step{Account: id, Debt: account.Debt})

	case account.Owed <= 0 && account.Debt != 0:
		account.Debt = 0
		account.Suspended = false
		tx.Add(kv.Unschedule(timerID(id)))
	}
	return nil
}

func scheduleStep(tx *kv.Tx, step Step) error {
	return steps.ScheduleIn(tx, schedule.Item{ID: timerID(step.Account), After: dunning[step.Index].after}, step)
}

// runStep publishes a step's event, and sets the timer of the next step or suspends the account.
func (b *billing) runStep(ctx context.Context, tx *kv.Tx, step Step) error {
	account, err := b.accounts.GetIn(ctx, tx, accountKey(step.Account))
	if err != nil {
		return err
	}

	// Unschedule cannot stop a timer that is already due, so the account decides.
	if account.Value.Debt != step.Debt {
		return nil
	}

	event := Event{Account: step.Account, Kind: dunning[step.Index].event}
	if step.Index++; step.Index < len(dunning) {
		return errors.Join(events.ProduceIn(tx, event), scheduleStep(tx, step))
	}

	account.Value.Suspended = true
	return errors.Join(events.ProduceIn(tx, event), b.accounts.PutIn(tx, account.Key, account.Value))
}
