package queue

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// A Queue implements stele.Queue, which documents it and its methods.
type Queue struct {
	identity
	service *Service
	topic   string
	// settings are as first seen. Only the name is certain to be current.
	settings   queuestate.Settings
	poller     poller
	callQueues callQueues
	deliveries netaddr.Flow // of the responses that lease messages
	hung       hungCalls
	sources    sources
	refusals   lineage.Refusals
	gate       atomic.Pointer[gate] // nil until the queue is declared
}

type identity struct {
	home ext.Partition
	id   queuestate.Token
}

func (q *Queue) partition(p uint32) ext.Partition {
	return ext.Partition{Incarnation: q.home.Incarnation, Index: p}
}

func (q *Queue) annotate(err *error, action string) {
	if errors.Is(*err, topic.ErrTopicDeleted) {
		q.refusals.Add(&q.service.env, q.topic, q.home.Incarnation,
			"the receipts and offsets of queue "+q.settings.Name+" are not those of the restored topic")
	}
	annotate(err, action, q.topic, q.settings.Name)
}

// addStatus includes the counts and the age of a partition in s.
func addStatus(s *Status, part Status) {
	s.Depth += part.Depth
	s.Leased += part.Leased
	s.Delayed += part.Delayed
	s.Failed += part.Failed
	s.OldestAge = max(s.OldestAge, part.OldestAge)

	s.Acked += part.Acked
	s.DeadLettered += part.DeadLettered
	s.Removed += part.Removed
	s.Discarded += part.Discarded
	s.Canceled += part.Canceled
}

// Status implements stele.Queue.Status.
func (q *Queue) Status(ctx context.Context) (s Status, err error) {
	defer q.annotate(&err, "describe")
	n, err := q.service.partitions(ctx, q.home)
	if err != nil {
		return Status{}, err
	}

	s.Config = configOf(q.settings)
	format := q.service.requestFormat(queuestate.V3)
	var mu sync.Mutex
	err = eachPartition(n, func(p uint32) error {
		response, err := q.service.callIn(ctx, format, q.partition(p), queuestate.Op{Kind: kindStatus, Queue: q.id})
		if err != nil {
			return err
		}

		d := newDecoder(response)
		part := readStatus(d, format)

		mu.Lock()
		defer mu.Unlock()
		addStatus(&s, part.Status)
		if p == 0 && part.definition != nil { // the other partitions have only copies, which may lag
			s.Config = configOf(part.definition.Settings)
			s.Paused = part.definition.Paused
		}
		return d.End()
	})
	if err != nil {
		return Status{}, unchanged(err)
	}
	return s, nil
}

// SetConfig implements stele.Queue.SetConfig.
func (q *Queue) SetConfig(ctx context.Context, cfg Config) (err error) {
	defer q.annotate(&err, "configure")
	op, err := q.updateOp(ctx, cfg)
	if err != nil {
		return err
	}

	old, unread := q.PeekConfig(ctx) // only for the log, so it does not fail the call

	if _, err := q.service.change(ctx, q.home, op); err != nil {
		return err
	}
	if unread == nil {
		q.logResets(old, cfg, configOf(op.Definitions[0].Settings))
	}
	return q.service.awaitSynced(ctx, q.home)
}

// updateOp validates a configuration, and returns the operation that sets it.
func (q *Queue) updateOp(ctx context.Context, cfg Config) (queuestate.Op, error) {
	settings, err := settingsOf(cfg, q.topic, q.settings.Name)
	if err != nil {
		return queuestate.Op{}, err
	}
	if err := q.service.admit(ctx, q.home, settings); err != nil {
		return queuestate.Op{}, err
	}
	return queuestate.Op{Kind: queuestate.Update, Queue: q.id, Definitions: []queuestate.Definition{{Settings: settings}}}, nil
}

// Replay implements stele.Queue.Replay.
func (q *Queue) Replay(ctx context.Context, from topic.Start) (err error) {
	defer q.annotate(&err, "replay")
	starts, err := q.replayStarts(ctx, from)
	if err != nil {
		return err
	}
	return q.restart(ctx, starts)
}

func (q *Queue) restart(ctx context.Context, starts []ext.Mark) error {
	op := queuestate.Op{Kind: queuestate.Replay, Queue: q.id, Definitions: []queuestate.Definition{{Starts: starts}}}
	if _, err := q.service.change(ctx, q.home, op); err != nil {
		return err
	}
	return q.service.awaitSynced(ctx, q.home)
}

// replayStarts resolves from. Offset 0 stands for a partition's first record; see package lease.
func (q *Queue) replayStarts(ctx context.Context, from topic.Start) ([]ext.Mark, error) {
	t := metastore.Topic{Name: q.topic, Incarnation: q.home.Incarnation}
	starts, err := q.service.resolve(ctx, t, from)
	if err != nil || from == topic.FromEnd() {
		return starts, err
	}

	first, err := q.service.resolve(ctx, t, topic.FromStart())
	for p := range min(len(starts), len(first)) {
		if starts[p].Offset <= first[p].Offset {
			starts[p].Offset = 0
		}
	}
	return starts, err
}
