package schedule

import (
	"cmp"
	"context"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// redirect implements access.Schedules.Redirect.
func (s *Scheduler) redirect(ctx context.Context, from storage.Incarnation, topic string) (found bool, _ error) {
	to, err := s.checkRedirect(ctx, from, topic)
	if err != nil {
		return false, err
	}

	// This ends, because a missing topic gets no new items.
	for ; ; found = true {
		more, err := s.hasRecords(ctx, from)
		if more {
			_, err = s.propose(ctx, schedulestate.Redirect(from, to))
		}

		switch {
		case err != nil && found: // some of the records have moved
			return true, raftlog.Unknown(err)
		case err != nil || !more:
			return found, err
		}
	}
}

// hasRecords reports whether any waiting or due record is addressed to a topic. The read is linearizable.
func (s *Scheduler) hasRecords(ctx context.Context, topic storage.Incarnation) (bool, error) {
	response, err := s.store.Query(ctx, stores.Read{Request: schedulestate.HasRecords(topic)})
	if err != nil {
		return false, err
	}
	return schedulestate.ReadResult(response)
}

// checkRedirect returns the topic that is to receive the records of another.
func (s *Scheduler) checkRedirect(ctx context.Context, from storage.Incarnation, topic string) (schedulestate.Topic, error) {
	meta := s.env.Meta
	if err := meta.Barrier(ctx); err != nil {
		return schedulestate.Topic{}, err
	}
	if err := meta.Require(since.RedirectedTimers); err != nil {
		return schedulestate.Topic{}, err
	}

	// A topic that can still be undeleted may have received a due record that the scheduler has yet to settle.
	if !lineage.Missing(meta, from) {
		return schedulestate.Topic{}, invalid.Field("from", from, "a topic that was permanently deleted; this one exists or can be undeleted")
	}

	t, err := s.router.Topic(ctx, topic)
	if err == nil {
		err = cmp.Or(admit.Ordinary(ctx, meta, topic), outbox.CheckLost(&t, t.Partitions...))
	}
	return schedulestate.Topic{Incarnation: t.Incarnation, Partitions: uint32(len(t.Partitions))}, err
}
