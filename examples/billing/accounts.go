package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
)

// requestTTL is for how long a caller may repeat a charge without being charged twice.
const requestTTL = 7 * 24 * time.Hour

// An AccountID names an account. Neither part contains a slash.
type AccountID struct{ Tenant, Name string }

func (id AccountID) String() string { return id.Tenant + "/" + id.Name }

func accountKey(id AccountID) string      { return "account/" + id.String() }
func statementPrefix(id AccountID) string { return "statement/" + id.String() + "/" }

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
		return b.lineUp(ctx, tx, c)
	})
	if errors.Is(err, kv.ErrExists) {
		return nil
	}
	return err
}

// apply changes the account, adds to its statement, publishes the event and starts or cancels the dunning.
func (b *billing) apply(ctx context.Context, tx *kv.Tx, c Charge) error {
	entry, err := b.accounts.GetIn(ctx, tx, accountKey(c.Account))
	if errors.Is(err, kv.ErrNotFound) {
		return queue.Permanent(errors.New("the account is not open: open it and redrive the charge, or skip the charge"))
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
