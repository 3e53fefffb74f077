package service

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/store/schedulestate"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
)

// The names of what Repeat declares.
const (
	repeatScheduler = "recurring"
	repeatPrefix    = "recurring."
	repeatFailed    = "recurring-failed"
)

// Repeat calls handle on one of the service's nodes at each occurrence of a rule, such as
// "@every 10m" or "CRON_TZ=Europe/Berlin 0 9 1 * *"; see [schedule.Item] for the syntax and for missed
// occurrences. handle gets the occurrence's time, in UTC. Every node makes the same call.
//
// Each occurrence becomes one job of the queue name in the topic "recurring.NAME", with one worker on
// each node, as by Work. So it is handled at least once, and may overlap with an earlier one. A job
// that fails 20 times, over 6 to 8 hours, goes to the topic "recurring-failed". The rule is the item
// name of the scheduler "recurring". It lasts until it is canceled there, and each start adds it again.
//
// name has 1 to 128 of A-Z a-z 0-9 . _ -. An invalid argument makes setup fail with a
// *stele.InvalidError. Below cluster version 6, the worker fails and restarts until the version rises.
func (s *Service) Repeat(name, rule string, handle func(ctx context.Context, due time.Time) error) {
	job := schedule.Item{ID: name, Topic: repeatPrefix + name, Repeat: rule}
	w := worker{
		subject: problem.Subject{Worker: "recurring " + name, Topic: job.Topic, Queue: name},
		invalid: checkRepeat(name, rule, handle != nil),
	}
	w.probe = func(ctx context.Context) error {
		q, _, err := s.declareRepeat(ctx, job)
		if err != nil {
			return err
		}
		return probeQueue(ctx, q)
	}
	w.run = func(ctx context.Context) error {
		q, scheduler, err := s.declareRepeat(ctx, job)
		if err != nil {
			return err
		}
		both, ctx := errgroup.WithContext(ctx)
		both.Go(func() error { return s.untilDeleted(ctx, scheduler) })
		both.Go(func() error {
			return q.Work(ctx, queue.WorkConfig{Drain: s.drain}, func(ctx context.Context, m stele.QueueMessage) error {
				return handle(ctx, m.Timestamp.UTC())
			})
		})
		return both.Wait()
	}
	s.add(w)
}

// untilDeleted fails within a minute after the scheduler is deleted, so that the worker restarts and
// declares its job again. The queue would just stay empty, even after a restore from an older backup.
func (s *Service) untilDeleted(ctx context.Context, scheduler *schedule.Scheduler) error {
	declared, err := s.Node.DescribeTopic(ctx, scheduler.Topic())
	if err != nil {
		return err
	}
	for {
		if err := clock.Sleep(ctx, clock.System(), time.Minute, nil); err != nil {
			return nil
		}
		switch t, err := s.Node.DescribeTopic(ctx, declared.Name); {
		case err == nil && (t.Incarnation != declared.Incarnation || t.State != declared.State):
			return fmt.Errorf("%s: %w", declared.Name, stele.ErrTopicDeleted)
		case err != nil && stele.OutcomeOf(err) == stele.OutcomeRefused:
			return err
		}
	}
}

func checkRepeat(name, rule string, hasHandler bool) error {
	switch {
	case len(name) > 128 || storage.ValidateName(name) != nil:
		return &stele.InvalidError{Field: "name", Value: fmt.Sprintf("%.80q", name), Allowed: "1 to 128 of A-Z a-z 0-9 . _ -"}
	case !hasHandler:
		return &stele.InvalidError{Field: "handle", Value: "nil", Allowed: "a function"}
	}
	_, err := schedulestate.FirstOccurrence("rule of "+name, rule, clock.System().Now())
	return err
}

// declareRepeat creates what a recurring job needs.
func (s *Service) declareRepeat(ctx context.Context, job schedule.Item) (*stele.Queue, *schedule.Scheduler, error) {
	for _, topic := range []string{repeatFailed, job.Topic} {
		if _, err := s.Node.EnsureTopic(ctx, topic, stele.TopicConfig{Partitions: 1}); err != nil {
			return nil, nil, err
		}
	}
	cfg := stele.QueueConfig{DeadLetter: repeatFailed, MaxAttempts: 20, MaxRetryDelay: time.Hour, DeleteFinished: true}
	q, err := s.Node.EnsureQueue(ctx, job.Topic, job.ID, cfg)
	if err != nil {
		return nil, nil, err
	}
	scheduler, err := schedule.Open(ctx, s.Node, repeatScheduler, schedule.Config{})
	if err != nil {
		return nil, nil, err
	}
	return q, scheduler, scheduler.Add(ctx, job)
}
