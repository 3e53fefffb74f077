package queue

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

// Classify reports to n what a client needs to send a request to a partition's queues.
func (s *Service) Classify(ctx context.Context, n *permit.Needs, p ext.Partition, body []byte) {
	_, _, op, err := decodeRequest(body)
	if n.Fail(err) {
		return
	}

	switch op.Kind {
	case queuestate.Lease, queuestate.Ack, queuestate.Nack, queuestate.Extend, queuestate.Reject, queuestate.Release, queuestate.GiveUp,
		queuestate.Snooze, kindWatch, kindRecheck:
		s.need(ctx, n, auth.Read, p, op.Queue)
	case kindJobs, kindTenants, kindExplain:
		s.need(ctx, n, permit.View, p, op.Queue)
	case kindStatus, kindLetters:
		s.need(ctx, n, auth.Describe, p, op.Queue)
	case kindList:
		n.Topic(auth.Describe, p.Incarnation)
	case kindSynced, kindCover, kindHasFlow: // they only wait, or precede a change that is checked itself
		n.Anyone()
	case queuestate.Create:
		requireHome(n, p)
		for _, def := range op.Definitions {
			n.Queue(auth.Create, p.Incarnation, def.Name)
			classifySettings(n, p, def.Name, def.Settings)
		}
	case queuestate.Update:
		requireHome(n, p)
		name := s.need(ctx, n, auth.Alter, p, op.Queue)
		for _, def := range op.Definitions {
			classifySettings(n, p, name, def.Settings)
		}
	case queuestate.Cancel, queuestate.RetryAll, queuestate.Retry, kindCancelTenant:
		s.need(ctx, n, auth.Alter, p, op.Queue)
	case queuestate.Replay, queuestate.Pause, queuestate.Unpause, queuestate.PauseTenant, queuestate.ResumeTenant:
		requireHome(n, p)
		s.need(ctx, n, auth.Alter, p, op.Queue)
	case queuestate.Delete:
		requireHome(n, p)
		s.need(ctx, n, auth.Delete, p, op.Queue)
	case queuestate.Confirm, queuestate.Sync, queuestate.Park, queuestate.Parked, queuestate.Unpark, queuestate.Resume, queuestate.Recount,
		queuestate.CancelSet, queuestate.Defer:
		n.MembersOnly()
	}
}

// TryWorking makes a request that needs a worker's rights, and settles nothing.
func (q *Queue) TryWorking(ctx context.Context) error {
	_, err := q.service.call(ctx, q.home, queuestate.Op{Kind: queuestate.Ack, Queue: q.id})
	return err
}

// requireHome keeps a change of the catalog at partition 0. Another partition would issue the ID of
// an existing queue again.
func requireHome(n *permit.Needs, p ext.Partition) {
	if p.Index != 0 {
		n.MembersOnly()
	}
}

// classifySettings covers what a queue does on behalf of the user who configures it.
func classifySettings(n *permit.Needs, p ext.Partition, name string, s queuestate.Settings) {
	if s.DeadLetter != "" {
		n.Queue(auth.Read, p.Incarnation, name)
		n.TopicNamed(auth.Write, s.DeadLetter)
	}
	if s.DeleteFinished {
		n.Topic(auth.Delete, p.Incarnation)
	}
}

// need adds an operation on a queue, and returns the queue's name. Requests have only its ID, so the
// partition is asked once. An ID never changes its name.
func (s *Service) need(ctx context.Context, n *permit.Needs, op auth.Operation, p ext.Partition, id queuestate.Token) string {
	name, err := n.Names.Lookup(permit.QueueID{
		Topic:    p.Incarnation,
		Epoch:    id.Epoch,
		Sequence: id.Sequence,
	}, func() (string, error) {
		request := newRequest(queuestate.V2, p, arguments{}, queuestate.Op{Kind: kindStatus, Queue: id})
		request.Once = true // the client retries
		response, err := s.host.Call(ctx, request)
		if err != nil {
			return "", err
		}
		settings, err := settingsInStatus(response, queuestate.V2)
		return settings.Name, err
	})

	switch {
	case err == nil:
		n.Queue(op, p.Incarnation, name)
	case errors.Is(err, ErrNotFound): // permanently, so the request fails in the same way
		n.Topic(auth.Describe, p.Incarnation)
	default: // the client learns of a deleted topic from its own metadata
		n.Fail(raftlog.Retry(wire.WithoutOutcome(err)))
	}
	return name
}
