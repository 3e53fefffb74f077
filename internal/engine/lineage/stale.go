package lineage

import (
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/storage"
)

// Refusals reports a handle that a program keeps using although another topic has the name of its
// own. The zero value is ready, and safe for concurrent use.
type Refusals struct {
	first atomic.Pointer[time.Time] // monotonic
}

// Add accounts for a call that failed because the handle's topic was deleted. why says what keeps
// the handle from using a restored topic.
func (r *Refusals) Add(env *ext.Env, name string, topic storage.Incarnation, why string) {
	t, err := env.Meta.Topic(name)
	if err != nil || t.Incarnation == topic || !Usable(t) {
		return
	}
	if Of(t.Incarnation) != Of(topic) {
		why = "the topic that has the name now was not restored from a backup of the deleted one"
	}
	now := time.Now()
	r.first.CompareAndSwap(nil, &now)

	subject := problem.Subject{Node: env.Problems.Node(), Topic: name}
	facts := problem.Progress{FirstFailure: *r.first.Load(), LastFailure: now}
	if _, stopped := (problem.Rule{Failing: problem.HandleStale}).Judge(subject, facts, now); stopped {
		env.Problems.Note(problem.HandleStale, subject, why) // a handle is never closed, so the problem must lapse
	}
}
