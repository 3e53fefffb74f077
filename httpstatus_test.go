package stele_test

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/node/startup"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
)

func TestHTTPStatus(t *testing.T) {
	assert.Equal(t, 200, stele.HTTPStatus(nil))

	for status, errs := range map[int][]error{
		400: {&stele.InvalidError{}, &stele.TooLargeError{}, &stele.OutOfRangeError{}, &stele.StaleCursorError{}},
		404: {stele.ErrTopicNotFound, stele.ErrTopicDeleted, &stele.NoMemberError{}, kv.ErrNotFound, lease.ErrNotHeld},
		409: {stele.ErrTopicExists, &stele.BlockedError{}, &stele.TopicRetiredError{}, &kv.ConflictError{Expected: 1}, lease.ErrHeld},
		500: {errors.New("not from the library"), context.DeadlineExceeded, raftlog.Unknown(stele.ErrClosed)},
		503: {stele.ErrOverloaded, raftlog.Retry(stele.ErrTopicDeleted), &stele.RemovedError{}, &stele.EpochFencedError{}},
	} {
		for _, err := range errs {
			assert.Equal(t, status, stele.HTTPStatus(fmt.Errorf("wrapped: %w", err)), "%T: %v", err, err)
		}
	}
}

// Such a node refuses every call, but another node can serve the request.
func TestHTTPStatusOfAFailedNode(t *testing.T) {
	for _, cause := range []error{
		syscall.EIO,
		&stele.DamageError{},
		&stele.ClusterReplacedError{},
		&metastore.StateDivergedError{},
		metastore.ErrLogLost,
		metastore.ErrStateLost,
	} {
		err := startup.WithOutcome(cause)
		assert.ErrorIs(t, err, cause)
		assert.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err), "%v", cause)
		assert.Equal(t, 503, stele.HTTPStatus(err), "%v", cause)
	}
}
