package mirrorstate

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
)

const (
	// watchEvery is how often a leader looks for sources that have stopped.
	watchEvery = 30 * time.Second
	// namedSources is how many of them the problem names.
	namedSources = 5
)

// Run implements ext.Server. It saves the reports, and lists the sources that have stopped as a problem.
func (s *Server) Run(ctx context.Context) {
	tracker := s.env.Problems.Track(problem.MirrorSourcesStopped)
	defer tracker.End()

	var facts problem.Progress
	nextSave := time.Now().Add(firstSave)
	for clock.Sleep(ctx, watchEvery, nil) == nil {
		topic, err := s.env.Meta.TopicByIncarnation(s.leader.Partition().Incarnation)
		if detail := s.describeStopped(); detail == "" || err != nil {
			facts = problem.Progress{}
			tracker.End()
		} else {
			facts.Fail(time.Now(), detail)
			tracker.Set(problem.Subject{Topic: topic.Name}, facts)
		}

		if !time.Now().Before(nextSave) {
			s.save(ctx)
			nextSave = time.Now().Add(saveEvery)
		}
	}
}

// describeStopped returns the detail of the topic's problem, or "" if it has none.
func (s *Server) describeStopped() string {
	if s.leader.Partition().Index != 0 {
		return "" // senders report to partition 0
	}

	// The node of a local sender already lists its problem, with the same advice.
	state := s.current()
	s.mu.Lock()
	for id, c := range s.contacts {
		if c.local {
			delete(state.reports, id)
		}
	}
	s.mu.Unlock()

	// This is the usual case, and needs no sorting.
	if !state.hasStopped() {
		return ""
	}
	return describeStopped(sourcesOf(state.Streams(), state.reports), s.now())
}

func (s *State) hasStopped() bool {
	for _, r := range s.reports {
		if r.Reason.Word() != "" {
			return true
		}
	}
	return false
}

// describeStopped counts the sources that have stopped, and names a few. It leaves out the senders' own texts, which could
// pass for advice.
func describeStopped(all []Source, now int64) string {
	// A silent source may have been retired, and an outage of any length is no error.
	stopped := slices.DeleteFunc(slices.Clone(all), func(s Source) bool {
		return s.Reason == Running || now-s.Contact > goneAfter.Milliseconds()
	})
	if len(stopped) == 0 {
		return ""
	}
	slices.SortStableFunc(stopped, func(a, b Source) int { return b.Reason.severity() - a.Reason.severity() })

	var names []string
	for _, s := range stopped[:min(len(stopped), namedSources)] {
		names = append(names, fmt.Sprintf("%s (%s)", s.Name, s.Reason.Word()))
	}
	if more := len(stopped) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf("%d of %d sources: %s", len(stopped), len(all), strings.Join(names, ", "))
}
