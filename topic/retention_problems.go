package topic

import (
	"fmt"

	"github.com/stelelog/stele/internal/health/problem"
)

// cleanupProblem returns what keeps a partition that this node leads from removing records, if anything does.
func (m *Manager) cleanupProblem(s *PartitionStatus) (_ problem.Problem, found bool) {
	r := m.replica(address{Incarnation: s.Incarnation, Partition: s.Partition})
	topic := problem.Subject{Topic: s.Topic}
	switch {
	case s.HeldBy != "" && r != nil && r.HeldBack.Load():
		return problem.RetentionHeld.Of(topic, fmt.Sprintf("%s holds partition %d from offset %d", s.HeldBy, s.Partition, s.HeldFrom)), true
	case s.RetentionWaits != "":
		return problem.CleanupFailing.Of(topic, fmt.Sprintf("partition %d: %s", s.Partition, s.RetentionWaits)), true
	}
	return problem.Problem{}, false
}

// erasureProblem returns what a partition that this node leads should have erased, if anything.
func (m *Manager) erasureProblem(s *PartitionStatus) (_ problem.Problem, found bool) {
	r := m.replica(address{Incarnation: s.Incarnation, Partition: s.Partition})
	if r == nil {
		return problem.Problem{}, false
	}
	what := r.Unerased.Load()
	if what == nil {
		return problem.Problem{}, false
	}

	detail := fmt.Sprintf("topic %s: %s", s.Topic, *what)
	if s.HeldBy != "" {
		detail += fmt.Sprintf("; %s holds it from offset %d", s.HeldBy, s.HeldFrom)
	}
	return problem.ErasureLate.Of(problem.Subject{Topic: s.Topic}, detail), true
}

func (p retained) HeldStamp() (stamp int64, held bool) {
	start := p.Start()
	if p.r.part.KnownHold().Offset > start || start >= p.r.Group.Log().NextOffset() {
		return 0, false
	}
	stamp, err := p.r.part.FirstStamp(start)
	return stamp, err == nil // the scrubber reports a log that cannot be read
}
