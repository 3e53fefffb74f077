package stele

import (
	"errors"
	"net/http"
	"slices"

	"github.com/stelelog/stele/internal/feature/store/storeerr"
	"github.com/stelelog/stele/internal/node/startup"
	"github.com/stelelog/stele/metastore"
)

// HTTPStatus returns the status with which an HTTP handler should report err, an error of this
// module that may be wrapped. The admin API's statuses come from it too.
//
//	200  err is nil
//	404  the topic, member, group, queue, key or lease does not exist, or the topic was deleted
//	409  the request conflicts with the current state, as with ErrTopicExists, a *BlockedError or a *TopicRetiredError
//	503  the outcome is Retry, or this node or reader cannot serve, as after the node's failure or a view's end
//	400  any other error with the outcome Refused
//	500  the outcome is Unknown, or the error is not from this module
//
// After 500, the call may have taken effect.
func HTTPStatus(err error) int {
	if err == nil {
		return http.StatusOK
	}
	for _, rule := range statusRules {
		if rule.matches(err) {
			return rule.status
		}
	}
	return http.StatusBadRequest
}

// statusRules gives errors their HTTP status. The first match counts, because an error can match
// several: a failed condition on an absent key is both a conflict and kv.ErrNotFound.
var statusRules = []struct {
	status  int
	matches func(error) bool
}{
	{http.StatusNotFound, isAny(ErrTopicNotFound, ErrNotQuarantined)},
	{http.StatusNotFound, hasType[*NoMemberError]},
	{http.StatusConflict, isAny(ErrTopicExists, storeerr.KeyConflict, storeerr.BelowBound, storeerr.LeaseHeld)},
	{http.StatusConflict, hasType[*BlockedError]},
	{http.StatusConflict, hasType[*NoVoteError]},
	{http.StatusConflict, hasType[*ReclaimError]},
	{http.StatusConflict, hasType[*RestoreError]},
	{http.StatusConflict, hasType[*TopicRetiredError]},
	{http.StatusConflict, hasType[*ConflictError]},
	{http.StatusNotFound, isAny(ErrGroupNotFound, ErrQueueNotFound, ErrNotAttached, storeerr.KeyNotFound, storeerr.LeaseNotHeld)},
	{http.StatusConflict, isAny(ErrGroupActive, ErrQueueExists, ErrStaleReceipt, ErrAttachConflict, ErrAttachCycle)},
	{http.StatusInternalServerError, hasOutcome(OutcomeUnknown)},
	{http.StatusServiceUnavailable, hasOutcome(OutcomeRetry)},
	{http.StatusServiceUnavailable, cannotServe},
	{http.StatusNotFound, isAny(ErrTopicDeleted)},
}

// cannotServe reports whether err describes this node and not the request, which another node
// may serve.
func cannotServe(err error) bool {
	return isAny(ErrClosed, ErrIncomplete, metastore.ErrStateDiverged, metastore.ErrLogLost, metastore.ErrStateLost)(err) ||
		hasType[startup.Failure](err) ||
		hasType[*ClusterReplacedError](err) ||
		hasType[*RemovedError](err) ||
		hasType[*EpochFencedError](err) ||
		hasType[*HistoryError](err) ||
		hasType[*DamageError](err) ||
		hasType[*NewerStateError](err)
}

func isAny(targets ...error) func(error) bool {
	return func(err error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
}

func hasType[E error](err error) bool { return errors.As(err, new(E)) }

func hasOutcome(o Outcome) func(error) bool {
	return func(err error) bool { return OutcomeOf(err) == o }
}
