package fanout

import (
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/storage"
)

// A declaredDelay is the delay that the last call of Attach on this node has asked for.
type declaredDelay struct {
	parent, child string
	delay         time.Duration
	problem       *problem.Tracker
}

// unappliedDelays lists a problem for each child that keeps a longer delay than this node's program has declared,
// because Attach never shortens one. It is safe for concurrent use.
type unappliedDelays struct {
	env *ext.Env

	mu      sync.Mutex
	byChild map[storage.Incarnation]declaredDelay
}

// declare records the delay of a successful call of Attach.
func (u *unappliedDelays) declare(child storage.Incarnation, d declaredDelay) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.byChild == nil {
		u.byChild = map[storage.Incarnation]declaredDelay{}
	}

	if d.problem = u.byChild[child].problem; d.problem == nil {
		d.problem = u.env.Problems.Track(problem.SettingsUnapplied)
	}
	u.byChild[child] = d

	if kept := u.reviewLocked(child); kept > 0 {
		u.env.Logger.Warn("a child topic keeps a longer delay than the program asks for; to shorten it, call SetDelay or run `stele delay`",
			zap.String("topic", d.parent), zap.String("child", d.child), zap.Duration("delay", kept), zap.Duration("asked", d.delay))
	}
}

// review brings the problems up to date after a change of the metadata.
func (u *unappliedDelays) review() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for child := range u.byChild {
		u.reviewLocked(child)
	}
}

// reviewLocked returns the delay of a child if that is still longer than declared. Otherwise it forgets the child, and returns 0.
func (u *unappliedDelays) reviewLocked(child storage.Incarnation) time.Duration {
	d := u.byChild[child]
	_, all := u.env.Meta.Attachments(child)

	// The metadata holds whole milliseconds.
	if len(all) != 1 || all[0].Child != child || all[0].Delay-d.delay < time.Millisecond {
		d.problem.End()
		delete(u.byChild, child)
		return 0
	}

	command := quote.Shell("delay", "-topic", d.parent, "-child", d.child, "-delay", d.delay.String())
	d.problem.Fail(problem.Subject{Topic: d.child}, fmt.Errorf(
		"its Delay is %v and declared as %v; `stele %s` shortens it, also for the records that wait", all[0].Delay, d.delay, command))
	return all[0].Delay
}
