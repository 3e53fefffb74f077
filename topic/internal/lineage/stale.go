package lineage

import (
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
)

// staleAfter is how long a program has to drop a handle that has failed.
const staleAfter = 10 * time.Second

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
	now := clock.System().Now()
	r.first.CompareAndSwap(nil, &now)
	if now.Sub(*r.first.Load()) >= staleAfter {
		env.Problems.Note(problem.HandleStale, problem.Subject{Node: env.Problems.Node(), Topic: name}, why)
	}
}
