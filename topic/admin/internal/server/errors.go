package server

import (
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

// codeRefused is the code of a refusal that has no code of its own.
const codeRefused = "refused"

var errorClasses = []errorClass{
	{"unauthenticated", withStatus(401)},
	{"forbidden", withStatus(403)},
	{"topic_not_found", is(stele.ErrTopicNotFound)},
	{"member_not_found", as[*stele.NoMemberError]},
	{"not_quarantined", is(stele.ErrNotQuarantined)},
	{"topic_exists", is(stele.ErrTopicExists)},
	{"decommission_blocked", as[*stele.BlockedError]},
	{"promotion_blocked", as[*stele.NoVoteError]},
	{"unfinished_jobs", is(errUnfinishedJobs)},
	{"reclaim_blocked", func(err error) bool { return as[*stele.ReclaimError](err) || withStatus(409)(err) }},
	{"restore_incomplete", as[*stele.RestoreError]},
	{"topic_soft_deleted", as[*stele.TopicRetiredError]},
	{"offset_conflict", as[*stele.ConflictError]},
	{"revision_conflict", is(kv.ErrConflict)},
	{"group_not_found", is(stele.ErrGroupNotFound)},
	{"queue_not_found", is(stele.ErrQueueNotFound)},
	{"not_attached", is(stele.ErrNotAttached)},
	{"entry_not_found", is(kv.ErrNotFound, lease.ErrNotHeld, errNoEntry, errNoJob)},
	{"group_active", is(stele.ErrGroupActive)},
	{"queue_exists", is(stele.ErrQueueExists)},
	{"stale_receipt", is(stele.ErrStaleReceipt)},
	{"attach_conflict", is(stele.ErrAttachConflict, stele.ErrAttachCycle)},
	{"partition_not_found", as[*stele.NoPartitionError]},
	{"partition_lost", func(err error) bool { return errors.Is(err, stele.ErrPartitionLost) || withStatus(410)(err) }},
	{"offset_out_of_range", as[*stele.OutOfRangeError]},
	{"too_large", func(err error) bool { return as[*stele.TooLargeError](err) || withStatus(413)(err) }},
	{"record_invalid", as[*stele.ValidationError]},
	{"archive_off", is(archive.ErrOff)},
	{"archive_invalid", is(backup.ErrCorrupt, backup.ErrChain)},
	{"cluster_version", as[*stele.ClusterVersionError]},
	{"disk_full", as[*stele.DiskFullError]},
	{"upload_not_found", is(errNoUpload)},
	{"stopping", is(errStopping)},
	{"timeout", is(context.DeadlineExceeded)},
	{"invalid_request", func(err error) bool { return as[*stele.InvalidError](err) || withStatus(400)(err) }},
	{codeRefused, withOutcome(stele.OutcomeRefused)},
	{"unavailable", withOutcome(stele.OutcomeRetry)},
	{"unknown", withOutcome(stele.OutcomeUnknown)},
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

	// Clients are promised that this code has the status 400, even if the node or a deleted topic is the cause.
	if classOf(err).code == codeRefused {
		return http.StatusBadRequest
	}
	return stele.HTTPStatus(err)
}

func writeError(w http.ResponseWriter, err error) { writeJSON(w, StatusOf(err), ErrorOf(err)) }
