package deadletter

import (
	"errors"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
)

// AwaitsUpgrade reports whether a handler has failed because the cluster's version is too low, and lists that as a problem
// of the handler's queue or group. Such a failure must cost no attempt, or a rollout would turn every record into a dead
// letter. It calls the methods of err, which may be the host's code.
func AwaitsUpgrade(err error, list *problem.List, of problem.Subject) bool {
	low, ok := errors.AsType[*metastore.ClusterVersionError](err)
	if ok {
		of.Node = list.Node()
		list.Note(problem.HandlerNeedsUpgrade, of, low.Error())
	}
	return ok
}
