package request_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

func afterTrip(err error) error {
	_, err = request.DecodeResponse(request.EncodeError(err))
	return err
}

func TestErrorsKeepTheirFields(t *testing.T) {
	for _, want := range []error{
		&record.TooLargeError{Record: -1, Size: 2, Max: 1},
		&record.OutOfRangeError{Offset: 7, Start: 1, End: 5},
		&record.BehindError{Seen: 9, HighWatermark: 4},
		&record.FencedError{Producer: 3, Epoch: 1, Current: 2},
		&record.OutOfOrderError{Producer: 3, Epoch: 1, First: 9, Next: 8},
		&record.ConflictError{Expected: 4, Next: 6},
		&raftlog.NotLeaderError{Group: 2, Leader: 21, Node: 1},
		&raftlog.DiskFullError{Left: 5, Reserve: 100},
	} {
		got, target := afterTrip(fmt.Errorf("wrapped: %w", want)), reflect.New(reflect.TypeOf(want))
		require.ErrorAs(t, got, target.Interface())
		require.Equal(t, want, target.Elem().Interface())
		require.Equal(t, raftlog.OutcomeOf(want), raftlog.OutcomeOf(got))
		require.EqualError(t, got, "wrapped: "+want.Error())
	}
	require.Len(t, afterTrip(raftlog.Retry(errors.New(strings.Repeat("x", 1<<20)))).Error(), 4<<10)
}

// A request may have had its effect although the response is damaged.
func TestATruncatedErrorHasAnUnknownOutcome(t *testing.T) {
	response := request.EncodeError(&record.ConflictError{Expected: 4, Next: 6})
	for n := 2; n < 4+2*8; n++ {
		_, err := request.DecodeResponse(response[:n])
		require.True(t, request.IsUnknown(err), "%d bytes: %v", n, err)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(request.ReadError(err)), "a read has no effect")
	}
}

func TestClosingIsToldFromCanceling(t *testing.T) {
	lifetime, closeNode := context.WithCancel(t.Context())
	canceled, cancel := request.Bind(t.Context(), lifetime)
	cancel()
	bound, release := request.Bind(t.Context(), lifetime)
	defer release()
	require.NoError(t, request.Interrupted(bound, lifetime))
	require.ErrorIs(t, request.Interrupted(canceled, lifetime), context.Canceled)

	closeNode()
	<-bound.Done()
	require.ErrorIs(t, request.Interrupted(t.Context(), lifetime), record.ErrClosed)
	for _, err := range []error{raftlog.Retry(context.Canceled), raftlog.Unknown(context.Canceled)} {
		require.Equal(t, err, request.MapClosed(canceled, err))
		got := request.MapClosed(bound, err)
		require.ErrorIs(t, got, record.ErrClosed)
		require.Equal(t, raftlog.OutcomeOf(err), raftlog.OutcomeOf(got))
	}
}

func TestExplainNamesTheCallOnce(t *testing.T) {
	require.NoError(t, request.Explain(t.Context(), nil, "read"))
	once := request.Explain(t.Context(), record.ErrSealed, "read %q", "orders")
	twice := request.Explain(t.Context(), once, "read %q", "orders")
	require.ErrorIs(t, twice, record.ErrSealed)
	require.ErrorContains(t, once, `topic: read "orders": `)
	require.EqualError(t, twice, once.Error())
}
