package stores

import (
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/notify"
)

const (
	// A machine that a deletion has stopped is looked after every stoppedEvery, until its topic has been
	// absent for stoppedFor.
	stoppedEvery = 5 * time.Second
	stoppedFor   = 24 * time.Hour
)

var errStopped = errors.New("the deletion stopped the state machine, which holds the state from before it")

// ReportStopped lists a problem while the topic of a host's state machine is back after a deletion,
// because the program may go on reading that machine's state. It returns once closed is closed, the
// program has opened the machine again, or the node has ended.
func (s *Service) ReportStopped(topic string, closed <-chan struct{}) {
	stale := s.env.Problems.Track(problem.HandleStale)
	defer stale.End()
	for absent := time.Duration(0); absent < stoppedFor; {
		if clock.Sleep(s.env.Life, stoppedEvery, closed) != nil || notify.Closed(closed) {
			return
		}
		if t, err := s.env.Meta.Topic(topic); err != nil || !lineage.Usable(t) {
			absent += stoppedEvery
			stale.End()
			continue
		}
		if slices.ContainsFunc(s.Status(), func(m status.Machine) bool { return m.Topic == topic }) {
			return
		}
		stale.Fail(problem.Subject{Topic: topic}, errStopped)
	}
}
