package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
)

// requestError refuses a request that the library was not asked about.
type requestError struct {
	status  int
	outcome stele.Outcome
	text    string
}

func (e *requestError) Error() string { return e.text }

func badRequest(format string, args ...any) error {
	return &requestError{http.StatusBadRequest, stele.OutcomeRefused, fmt.Sprintf(format, args...)}
}

// outcomeOf is an error's outcome in one word.
func outcomeOf(err error) stele.Outcome {
	var request *requestError
	if errors.As(err, &request) {
		return request.outcome
	}
	outcome := stele.OutcomeOf(err)
	var fenced *stele.EpochFencedError
	if outcome == stele.OutcomeRefused && errors.As(err, &fenced) {
		return stele.OutcomeRetry // not here, ever: at a node that came along
	}
	return outcome
}

// An errorClass gives some errors their code. Codes never change. The first match counts.
type errorClass struct {
	code    string
	status  int // 0 if it follows from the outcome
	matches func(error) bool
}

func is(targets ...error) func(error) bool {
	return func(err error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
}

func as[E error](err error) bool { return errors.As(err, new(E)) }

func withStatus(status int) func(error) bool {
	return func(err error) bool {
		e, ok := errors.AsType[*requestError](err)
		return ok && e.status == status
	}
}

func withOutcome(o stele.Outcome) func(error) bool {
	return func(err error) bool { return outcomeOf(err) == o }
}

var errorClasses = []errorClass{
	{"unauthenticated", 401, withStatus(401)},
	{"forbidden", 403, withStatus(403)},
	{"topic_not_found", 404, is(stele.ErrTopicNotFound)},
	{"member_not_found", 404, as[*stele.NoMemberError]},
	{"not_quarantined", 404, is(stele.ErrNotQuarantined)},
	{"topic_exists", 409, is(stele.ErrTopicExists)},
	{"decommission_blocked", 409, as[*stele.BlockedError]},
	{"promotion_blocked", 409, as[*stele.NoVoteError]},
	{"reclaim_blocked", 409, func(err error) bool { return as[*stele.ReclaimError](err) || withStatus(409)(err) }},
	{"restore_incomplete", 409, as[*stele.RestoreError]},
	{"topic_soft_deleted", 409, as[*stele.TopicRetiredError]},
	{"offset_conflict", 409, as[*stele.ConflictError]},
	{"revision_conflict", 409, is(kv.ErrConflict)},
	{"group_not_found", 404, is(stele.ErrGroupNotFound)},
	{"queue_not_found", 404, is(stele.ErrQueueNotFound)},
	{"not_attached", 404, is(stele.ErrNotAttached)},
	{"entry_not_found", 404, is(kv.ErrNotFound, lease.ErrNotHeld, errNoEntry, errNoJob)},
	{"group_active", 409, is(stele.ErrGroupActive)},
	{"queue_exists", 409, is(stele.ErrQueueExists)},
	{"stale_receipt", 409, is(stele.ErrStaleReceipt)},
	{"attach_conflict", 409, is(stele.ErrAttachConflict, stele.ErrAttachCycle)},
	{"partition_not_found", 0, as[*stele.NoPartitionError]},
	{"partition_lost", 0, func(err error) bool { return errors.Is(err, stele.ErrPartitionLost) || withStatus(410)(err) }},
	{"offset_out_of_range", 0, as[*stele.OutOfRangeError]},
	{"too_large", 0, func(err error) bool { return as[*stele.TooLargeError](err) || withStatus(413)(err) }},
	{"record_invalid", 0, as[*stele.ValidationError]},
	{"archive_off", 0, is(archive.ErrOff)},
	{"archive_invalid", 0, is(backup.ErrCorrupt, backup.ErrChain)},
	{"cluster_version", 0, as[*stele.ClusterVersionError]},
	{"disk_full", 0, as[*stele.DiskFullError]},
	{"upload_not_found", 0, is(errNoUpload)},
	{"stopping", 0, is(errStopping)},
	{"timeout", 0, is(context.DeadlineExceeded)},
	{"invalid_request", 0, func(err error) bool { return as[*stele.InvalidError](err) || withStatus(400)(err) }},
	{"refused", 0, withOutcome(stele.OutcomeRefused)},
	{"unavailable", 0, withOutcome(stele.OutcomeRetry)},
	{"unknown", 0, withOutcome(stele.OutcomeUnknown)},
}

func classOf(err error) errorClass {
	return errorClasses[slices.IndexFunc(errorClasses, func(c errorClass) bool { return c.matches(err) })]
}

// ErrorOf returns an error as it is sent.
func ErrorOf(err error) api.AnswerError {
	return api.AnswerError{Error: err.Error(), Outcome: outcomeOf(err).String(), Code: classOf(err).code}
}

// StatusOf returns the HTTP status of an error.
func StatusOf(err error) int {
	if request, ok := errors.AsType[*requestError](err); ok {
		return request.status
	}
	byOutcome := map[stele.Outcome]int{stele.OutcomeRefused: http.StatusBadRequest, stele.OutcomeRetry: http.StatusServiceUnavailable}
	return cmp.Or(classOf(err).status, byOutcome[outcomeOf(err)], http.StatusInternalServerError)
}

func writeError(w http.ResponseWriter, err error) { writeJSON(w, StatusOf(err), ErrorOf(err)) }
