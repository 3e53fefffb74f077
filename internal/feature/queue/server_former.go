package queue

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/queue/settingrecord"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/raftlog"
)

// A queue lists and redrives only the letters in its current dead-letter topic. So that a change of that
// setting hides none, the leader of partition 0 first enters the topic in the metadata. It then goes on
// counting the letters there, until none waits.

// letterTransit is how long after a switch a letter may still arrive in the former topic.
const letterTransit = time.Minute

func (s *server) formerTopics(queue string) settingrecord.FormerTopics {
	return settingrecord.FormerTopics{
		Meta:        s.env.Meta,
		Topic:       s.topicName(),
		Queue:       queue,
		Incarnation: s.leader.Partition().Incarnation,
	}
}

// settingsOf returns the current settings of a queue.
func (s *server) settingsOf(id queuestate.Token) (settings queuestate.Settings, err error) {
	s.view(func(st *queuestate.State) {
		var q *queuestate.Queue
		if q, err = st.Queue(id); err == nil {
			settings = q.Settings
		}
	})
	return settings, err
}

// update serves queuestate.Update.
func (s *server) update(ctx context.Context, r *request) ([]byte, error) {
	old, err := s.settingsOf(r.op.Queue)
	if err != nil || len(r.op.Definitions) != 1 {
		return s.answer(ctx, r) // the state decides, because this may repeat a request that has succeeded
	}

	// An older client neither sees these settings nor means to remove them.
	if to := &r.op.Definitions[0]; r.format < queuestate.V6 {
		to.Flow = old.Flow
		to.DeadLetterCanceled = old.DeadLetterCanceled && to.DeadLetter != ""
	}

	leaves := old.DeadLetter != "" && old.DeadLetter != r.op.Definitions[0].DeadLetter
	if leaves {
		if err := s.formerTopics(old.Name).Add(ctx, old.DeadLetter); err != nil {
			return nil, raftlog.Retry(wire.WithoutOutcome(err)) // the queue is unchanged
		}
	}

	defer nudge(s.recount) // the advice for waiting letters depends on the setting
	return s.answer(ctx, r)
}

// forgetIfDone follows a count that has found no letters. It ends the counts in a former dead-letter topic.
func (s *server) forgetIfDone(ctx context.Context, key letterKey, queue string) error {
	c := s.counts.get(key, s.env.Problems)
	if c.formerFor() < letterTransit {
		return nil
	}

	// That count may have been stale, and the queue may have switched back since.
	if n, err := s.countLetters(ctx, key, false); err != nil || n > 0 || c.formerFor() < letterTransit {
		return err
	}
	return s.formerTopics(queue).Remove(ctx, key.topic)
}

// formerFor returns for how long the counts have found that the queue has left the topic.
func (c *letterCount) formerFor() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leftAt.IsZero() {
		return 0
	}
	return time.Since(c.leftAt)
}

// lettersLeft is the detail of problem.DeadLettersLeft.
func lettersLeft(of problem.Subject, former, current string) error {
	command := of.Fill("stele queue configure -topic {topic} -name {queue} -dead-letter")
	return fmt.Errorf("they wait in %s: switch to it with `%s %[1]s`, and back with `%[2]s %s`", former, command, cmp.Or(current, "''"))
}
