package request

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

func TestRetrier(t *testing.T) {
	const ms = time.Millisecond
	var (
		busy    = raftlog.Retry(errors.New("busy"))
		lost    = raftlog.Unknown(errors.New("no response"))
		refused = raftlog.Refused(errors.New("no"))
		silent  = raftlog.Retry(backoff.ErrSilent)
		hangs   = errors.New("the attempt lasts until its context ends")
		closes  = errors.New("the node closes during the attempt")
	)
	for _, tc := range []struct {
		name     string
		again    func(error) bool
		deadline bool    // of a second; Patience is 100 ms
		attempts []error // the last one repeats
		took     time.Duration
		outcome  error
		text     string
	}{
		{"success", Transient, true, []error{busy, lost, nil}, 30 * ms, nil, ""},
		{"silent nodes cost no delay", NoEffect, true, []error{silent, silent, nil}, 0, nil, ""},
		{"only silent nodes", NoEffect, true, []error{silent}, time.Second, raftlog.ErrRetry, "context deadline exceeded (the link is broken)"},
		{"a write is not sent twice", NoEffect, true, []error{busy, lost, nil}, 10 * ms, raftlog.ErrOutcomeUnknown, "no response"},
		{"one attempt", Never, true, []error{busy, nil}, 0, raftlog.ErrRetry, "busy"},
		{"refused", Transient, true, []error{refused, nil}, 0, raftlog.ErrRefused, "no"},
		{"doubt stays", Transient, true, []error{lost, busy}, time.Second, raftlog.ErrOutcomeUnknown, "context deadline exceeded (busy)"},
		{"the last whole attempt is the reason", Transient, true, []error{busy, hangs}, time.Second, raftlog.ErrOutcomeUnknown, "context deadline exceeded (busy)"},
		{"no reason", Never, true, []error{hangs}, time.Second, raftlog.ErrOutcomeUnknown, "context deadline exceeded"},
		{"no deadline", Transient, false, []error{busy}, 150 * ms, raftlog.ErrRetry, "busy"},
		{"closed", Transient, true, []error{closes}, 0, raftlog.ErrRetry, record.ErrClosed.Error()},
	} {
		virtual.Test(t, func(t *testing.T) {
			lifetime, closeNode := context.WithCancel(t.Context())
			defer closeNode()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if !tc.deadline {
				ctx = t.Context()
			}
			began, n := time.Now(), -1
			err := Retrier{Again: tc.again, Life: lifetime, Patience: 100 * ms}.Do(ctx, func() error {
				switch n = min(n+1, len(tc.attempts)-1); tc.attempts[n] {
				case hangs:
					<-ctx.Done()
					return raftlog.Unknown(ctx.Err())
				case closes:
					closeNode()
					return busy
				}
				return tc.attempts[n]
			})
			require.Equal(t, tc.took, time.Since(began), tc.name)
			require.ErrorIs(t, err, tc.outcome, tc.name)
			if err != nil {
				require.EqualError(t, err, tc.text, tc.name)
			}
		})
	}
}

func TestAWriteThatMayHaveHadEffectIsNotRefused(t *testing.T) {
	for writes, want := range map[bool]raftlog.Outcome{true: raftlog.OutcomeUnknown, false: raftlog.OutcomeRefused} {
		virtual.Test(t, func(t *testing.T) {
			attempts := []error{raftlog.Unknown(errors.New("no response")), raftlog.Refused(errors.New("no"))}
			err := Retrier{Again: Transient, Writes: writes, Life: t.Context()}.Do(t.Context(), func() (err error) {
				err, attempts = attempts[0], attempts[1:]
				return err
			})
			require.Equal(t, want, raftlog.OutcomeOf(err))
		})
	}
}
