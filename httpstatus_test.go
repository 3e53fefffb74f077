package stele_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
)

func TestHTTPStatus(t *testing.T) {
	assert.Equal(t, 200, stele.HTTPStatus(nil))

	for status, errs := range map[int][]error{
		400: {&stele.InvalidError{}, &stele.TooLargeError{}, &stele.OutOfRangeError{}, &stele.StaleCursorError{}},
		404: {stele.ErrTopicNotFound, stele.ErrTopicDeleted, &stele.NoMemberError{}, kv.ErrNotFound, lease.ErrNotHeld},
		409: {stele.ErrTopicExists, &stele.BlockedError{}, &stele.TopicRetiredError{}, &kv.ConflictError{Expected: 1}},
		500: {errors.New("not from the library"), context.DeadlineExceeded, raftlog.Unknown(stele.ErrClosed)},
		503: {stele.ErrOverloaded, raftlog.Retry(stele.ErrTopicDeleted), &stele.RemovedError{}, &stele.EpochFencedError{}},
	} {
		for _, err := range errs {
			assert.Equal(t, status, stele.HTTPStatus(fmt.Errorf("wrapped: %w", err)), "%T: %v", err, err)
		}
	}
}
