package ext

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/raftlog"
)

// The refusals of a change with a once.Ticket. No feature uses their codes.
var (
	// ErrConflict means that the change was not applied and never will be. The caller starts over.
	ErrConflict = &Refusal{Code: 255, Text: "a concurrent change came first"}
	errExpired  = &Refusal{Code: 254, Text: "too many other changes came first"}
)

// RefusalOf returns a machine's error for a verdict. It is nil for once.Fresh and once.Duplicate.
func RefusalOf(v once.Verdict) error {
	switch v {
	case once.Conflict:
		return ErrConflict
	case once.Expired:
		return errExpired
	}
	return nil
}

// ProbeResponse returns a server's response to a request with once.Probe: a revision, as a uvarint.
func ProbeResponse(h *once.History) []byte { return binary.AppendUvarint(nil, h.Revision()) }

// Change sends a request that must take effect at most once, and must not undo a later change.
// build returns the request with a ticket.
func Change(ctx context.Context, h Host, build func(once.Ticket) Request) ([]byte, error) {
	return ChangeIf(ctx, h, new(once.Ticket), func() error { return nil }, build)
}

// ChangeIf is like Change, but first calls check, and returns its error. A change that check has not
// seen causes ErrConflict.
//
// It keeps the request's ticket in *ticket, which must be zero at first. A later call with that ticket
// repeats the same request without a check, and so learns its outcome. If the ticket has expired, the error
// also matches once.ErrExpired, and says nothing about the earlier calls.
func ChangeIf(ctx context.Context, h Host, ticket *once.Ticket, check func() error, build func(once.Ticket) Request) ([]byte, error) {
	env := h.Env()

	if ticket.ID == 0 {
		seen, err := probe(ctx, h, build(once.Probe()))
		if err != nil {
			return nil, err
		}
		if err := check(); err != nil {
			return nil, err
		}
		*ticket = once.NewTicket(env.Rand(), seen)
	}

	q := build(*ticket)
	q.Idempotent = true
	q.Writes = true
	response, err := h.Call(ctx, q)

	// A conflict also settles the attempts whose outcome was unknown. An expired ticket does not.
	switch {
	case errors.Is(err, ErrConflict):
		return nil, ErrConflict
	case errors.Is(err, errExpired) && errors.Is(err, raftlog.ErrRefused):
		return nil, fmt.Errorf("%w: %w", ErrConflict, once.ErrExpired)
	}
	return response, err
}

// probe returns the revision of a machine's history.
func probe(ctx context.Context, h Host, q Request) (uint64, error) {
	q.Idempotent = true
	q.Writes = false
	response, err := h.Call(ctx, q)
	if err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown {
		return 0, raftlog.Retry(err)
	}
	if err != nil {
		return 0, err
	}

	seen, n := binary.Uvarint(response)
	if n <= 0 {
		return 0, raftlog.Retry(errors.New("the leader sent a malformed revision"))
	}
	return seen, nil
}
