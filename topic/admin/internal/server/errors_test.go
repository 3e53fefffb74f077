//go:build integration

package server

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
)

// The statuses are released, so they must not follow a change of stele.HTTPStatus.
func TestStatusOfEachCode(t *testing.T) {
	for status, errs := range map[int][]error{
		400: {&stele.InvalidError{}, &stele.OutOfRangeError{}, &stele.RemovedError{}, stele.ErrTopicDeleted},
		404: {
			stele.ErrTopicNotFound, &stele.NoMemberError{}, stele.ErrNotQuarantined, stele.ErrGroupNotFound,
			stele.ErrQueueNotFound, stele.ErrNotAttached, kv.ErrNotFound, lease.ErrNotHeld, errNoJob,
		},
		409: {
			stele.ErrTopicExists, &stele.BlockedError{}, &stele.NoVoteError{}, &stele.ReclaimError{}, &stele.RestoreError{},
			&stele.TopicRetiredError{}, &stele.ConflictError{}, &kv.ConflictError{Expected: 1}, stele.ErrGroupActive,
			stele.ErrQueueExists, stele.ErrStaleReceipt, stele.ErrAttachConflict, stele.ErrAttachCycle,
		},
		500: {context.DeadlineExceeded},
		503: {&stele.DiskFullError{}, &stele.ClusterVersionError{}, &stele.EpochFencedError{}, errStopping},
	} {
		for _, err := range errs {
			assert.Equal(t, status, StatusOf(err), "%s: %T", classOf(err).code, err)
		}
	}
}

func TestManualListsEveryErrorCode(t *testing.T) {
	manual, err := os.ReadFile("../../../../docs/monitoring.md")
	require.NoError(t, err)
	for _, c := range errorClasses {
		require.True(t, strings.Contains(string(manual), "`"+c.code+"`"), c.code)
	}
}
