package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/topic/kv"
)

// A line is a list of charges in the store, first in and first out. It has the places Head to Tail-1.
// An empty line has no key.
type line struct {
	Head, Tail int64
	Since      time.Time // when the first charge became the first
}

func placeKey(name string, place int64) string { return fmt.Sprintf("waiting/%s/%d", name, place) }

func (b *billing) readLine(ctx context.Context, tx *kv.Tx, name string) (line, error) {
	e, err := b.lines.GetIn(ctx, tx, name)
	if errors.Is(err, kv.ErrNotFound) {
		return line{Since: time.Now()}, nil
	}
	return e.Value, err
}

// push adds a charge to a line, and reports whether it is the first.
func (b *billing) push(ctx context.Context, tx *kv.Tx, name string, c Charge) (first bool, _ error) {
	l, err := b.readLine(ctx, tx, name)
	if err != nil {
		return false, err
	}

	place := l.Tail
	l.Tail++
	return place == l.Head, errors.Join(b.charges.PutIn(tx, placeKey(name, place), c), b.lines.PutIn(tx, name, l))
}

// front returns the first charge of a line, or false if it is empty.
func (b *billing) front(ctx context.Context, tx *kv.Tx, name string) (_ Charge, ok bool, _ error) {
	l, err := b.readLine(ctx, tx, name)
	if err != nil || l.Head == l.Tail {
		return Charge{}, false, err
	}

	e, err := b.charges.GetIn(ctx, tx, placeKey(name, l.Head))
	return e.Value, err == nil, err
}

// pop removes the first charge of a line that has one, and reports whether there are more.
func (b *billing) pop(ctx context.Context, tx *kv.Tx, name string) (more bool, _ error) {
	l, err := b.readLine(ctx, tx, name)
	if err != nil {
		return false, err
	}

	tx.Add(kv.Delete(placeKey(name, l.Head)))
	if l.Head++; l.Head == l.Tail {
		tx.Add(kv.Delete(name))
		return false, nil
	}

	l.Since = time.Now()
	return true, b.lines.PutIn(tx, name, l)
}
