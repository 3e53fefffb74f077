package server

import (
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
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

func writeError(w http.ResponseWriter, err error) {
	var request *requestError
	var nobody *stele.NoMemberError
	var blocked *stele.BlockedError
	var noVote *stele.NoVoteError
	var stays *stele.ReclaimError
	var restore *stele.RestoreError
	var retired *stele.TopicRetiredError
	status := http.StatusInternalServerError // it may have happened
	switch outcome := outcomeOf(err); {
	case errors.As(err, &request):
		status = request.status
	case errors.Is(err, stele.ErrTopicNotFound), errors.As(err, &nobody), errors.Is(err, stele.ErrNotQuarantined):
		status = http.StatusNotFound
	case errors.Is(err, stele.ErrTopicExists), errors.As(err, &blocked), errors.As(err, &noVote), errors.As(err, &stays), errors.As(err, &restore), errors.As(err, &retired):
		status = http.StatusConflict
	case errors.As(err, new(*stele.ConflictError)):
		status = http.StatusConflict
	case isAny(err, stele.ErrGroupNotFound, stele.ErrQueueNotFound, stele.ErrNotAttached):
		status = http.StatusNotFound
	case isAny(err, stele.ErrGroupActive, stele.ErrQueueExists, stele.ErrStaleReceipt, stele.ErrAttachConflict, stele.ErrAttachCycle):
		status = http.StatusConflict
	case outcome == stele.OutcomeRefused:
		status = http.StatusBadRequest
	case outcome == stele.OutcomeRetry:
		status = http.StatusServiceUnavailable
	}
	writeJSON(w, status, api.AnswerError{Error: err.Error(), Outcome: outcomeOf(err).String()})
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
