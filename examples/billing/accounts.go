package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/topic/kv"
)

// requestTTL is for how long a caller may repeat a charge without being charged twice.
const requestTTL = 7 * 24 * time.Hour

// An AccountID names an account. Neither part contains a slash.
type AccountID struct{ Tenant, Name string }

func (id AccountID) String() string { return id.Tenant + "/" + id.Name }

func accountKey(id AccountID) string      { return "account/" + id.String() }
func statementPrefix(id AccountID) string { return "statement/" + id.String() + "/" }

const pendingPrefix = "pending/"

func pendingKey(account AccountID, id string) string {
	return pendingPrefix + account.String() + "/" + id
}

// statementKey pads the number of a charge, because keys sort as text.
func statementKey(id AccountID, n int64) string {
	return fmt.Sprintf("%s%019d", statementPrefix(id), n)
}

// An Account is what a tenant's customer owes.
type Account struct {
	Owed      int64 // in cents
	Charges   int64 // the number that were applied
	Debt      int64 // the number of the charge that began the present debt, or 0
	Suspended bool  // until the debt is paid
}

// A Charge adds to what an account owes. A payment is a negative charge.
type Charge struct {
	Account AccountID
	ID      string // chosen by the caller
	Cents   int64
}

// A Pending is a charge that was accepted, and is neither applied nor skipped.
type Pending struct {
	Charge Charge
	Since  time.Time
}

// An Event tells other services of a change. Those of one account are in order.
type Event struct {
	Account AccountID
	Kind    string // charged, skipped, reminded, warned or suspended
	Charge  string `json:",omitempty"` // its ID
}

// open creates an account, unless it exists.
func (b *billing) open(ctx context.Context, id AccountID) error {
	_, err := b.accounts.Update(ctx, accountKey(id), Account{}, 0)
	if errors.Is(err, kv.ErrExists) {
		return nil
	}
	return err
}

// submit accepts a charge, which is applied after the account's earlier ones.
func (b *billing) submit(ctx context.Context, c Charge) error {
	_, err := b.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
		// An HTTP client that gets no response sends its request again, which only the ID reveals.
		tx.Add(kv.Put("request/"+c.Account.String()+"/"+c.ID, nil).If(0).WithTTL(requestTTL))
		return errors.Join(
			b.pending.PutIn(tx, pendingKey(c.Account, c.ID), Pending{Charge: c, Since: time.Now()}),
			jobs.ProduceIn(tx, c),
		)
	})
	if errors.Is(err, kv.ErrExists) {
		return nil
	}
	return err
}

// takePending removes a pending charge, so that it is either applied or skipped.
func (b *billing) takePending(ctx context.Context, tx *kv.Tx, account AccountID, id string) error {
	entry, err := b.pending.GetIn(ctx, tx, pendingKey(account, id))
	if errors.Is(err, kv.ErrNotFound) {
		return errNotPending
	}
	if err != nil {
		return err
	}
	return tx.Add(kv.Delete(entry.Key))
}

// apply is the handler of a charge's job. It changes the account, adds to its statement, publishes the event and
// starts or cancels the dunning.
func (b *billing) apply(ctx context.Context, tx *kv.Tx, c Charge) error {
	err := b.takePending(ctx, tx, c.Account, c.ID)
	if errors.Is(err, errNotPending) {
		return nil // it was skipped
	}
	if err != nil {
		return err
	}

	entry, err := b.accounts.GetIn(ctx, tx, accountKey(c.Account))
	if errors.Is(err, kv.ErrNotFound) {
		return errors.New("the account is not open: open it, or skip the charge")
	}
	if err != nil {
		return err
	}

	account := entry.Value
	account.Owed += c.Cents
	account.Charges++
	if err := updateDunning(tx, c.Account, &account); err != nil {
		return err
	}

	return errors.Join(
		b.accounts.PutIn(tx, accountKey(c.Account), account),
		b.charges.PutIn(tx, statementKey(c.Account, account.Charges), c),
		events.ProduceIn(tx, Event{Account: c.Account, Kind: "charged", Charge: c.ID}),
	)
}

// A Statement is an account with its latest charges, newest first.
type Statement struct {
	Account
	Latest []Charge
}

func (b *billing) statement(ctx context.Context, id AccountID) (Statement, error) {
	account, err := b.accounts.Get(ctx, accountKey(id))
	if err != nil {
		return Statement{}, err
	}

	// A charge that was applied after the first read would not agree with the balance.
	beyond := statementKey(id, account.Value.Charges+1)
	page, err := b.charges.List(ctx, statementPrefix(id), kv.ListConfig{Reverse: true, After: beyond, Limit: 20})
	if err != nil {
		return Statement{}, err
	}

	s := Statement{Account: account.Value}
	for _, e := range page.Entries {
		s.Latest = append(s.Latest, e.Value)
	}
	return s, nil
}
