package request

import (
	"errors"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Account notes the result of a program's call on a topic or store, so that a problem is listed if all are
// refused. Other errors do not count: an outage is a problem of its own. err must not hold records.
func Account(list *problem.List, topic string, err error) {
	account(list, problem.Subject{Topic: topic}, err)
}

// AccountCommit is like Account for the commit of a transaction that began with topic. Commits count apart,
// because adding the records succeeds even without the right to write them.
func AccountCommit(list *problem.List, topic string, err error) {
	account(list, problem.Subject{Topic: topic, Worker: "transactions"}, err)
}

func account(list *problem.List, s problem.Subject, err error) {
	if err == nil {
		list.Succeeded(problem.CallsFailing, s)
		return
	}

	_, conflict := errors.AsType[*record.ConflictError](err) // an ordinary result of a conditional write
	if raftlog.OutcomeOf(err) == raftlog.OutcomeRefused && !conflict && storage.ValidateName(s.Topic) == nil {
		list.Failed(problem.CallsFailing, s, err.Error())
	}
}
