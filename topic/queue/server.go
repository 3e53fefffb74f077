package queue

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/lease"
)

// pollTime bounds a long poll, and the interval at which an idle server looks for
// removed records.
const pollTime = 3 * time.Second

// A server serves a partition's queues for one term of its leader.
type server struct {
	*Service
	leader   ext.Leader
	requests chan *request

	failed  notify.Signal // there are dead letters to relay
	revised notify.Signal // the catalog changed
	synced  notify.Signal // spread changed
	spread  atomic.Pointer[coverage]
}

func (s *Service) newServer(l ext.Leader) ext.Server {
	return &server{Service: s, leader: l, requests: make(chan *request, maxOps)}
}

func (s *server) Run(ctx context.Context) {
	var others sync.WaitGroup
	others.Go(func() { s.relayFailures(ctx) })
	if s.leader.Partition().Index == 0 {
		others.Go(func() { s.spreadCatalog(ctx) })
	}
	(&committer{server: s}).run(ctx)
	others.Wait()
	for channel := range uint8(lease.MaxQueues) {
		s.cache.take(cacheKey{s, channel})
	}
}

func (s *server) Handle(ctx context.Context, body []byte) (response []byte, err error) {
	limit, op, err := decodeRequest(body)
	if err != nil {
		return nil, err
	}
	switch op.Kind {
	case kindWatch:
		return s.watch(ctx, op.Queue)
	case kindStatus:
		return s.status(ctx, op.Queue)
	case kindSynced:
		return nil, s.awaitSpread(ctx)
	case kindCover:
		return nil, s.awaitCover(ctx)
	case kindList:
		err = s.leader.Barrier(ctx)
		s.view(func(st *lease.State) { response = lease.AppendDefinitions(nil, st.Catalog(0), lease.V1) })
		return response, err
	case lease.Sync:
		var known bool
		if s.view(func(st *lease.State) { known = st.Revision.Compare(op.Token) >= 0 }); known {
			return nil, nil
		}
	}
	return s.submit(ctx, limit, op)
}

func (s *server) view(f func(*lease.State)) {
	s.leader.View(func(m ext.Machine) { f(m.(*lease.State)) })
}

// viewQueue calls f with a queue and the partition's bounds.
func (s *server) viewQueue(id lease.Token, f func(q *lease.Queue, start, end storage.Offset)) error {
	start, end, err := s.leader.Bounds()
	if err != nil {
		return err
	}
	s.view(func(st *lease.State) {
		var q *lease.Queue
		if q, err = st.Queue(id); err == nil {
			f(q, start, end)
		}
	})
	return err
}

func (s *server) available(id lease.Token) (n int, err error) {
	err = s.viewQueue(id, func(q *lease.Queue, _, end storage.Offset) { n = q.Available(end) })
	return n, err
}

func (s *server) watch(ctx context.Context, id lease.Token) ([]byte, error) {
	ctx, cancel := clock.WithTimeout(ctx, s.env.Clock, pollTime)
	defer cancel()
	for {
		changed := s.leader.Changed()
		if n, err := s.available(id); n > 0 || err != nil || ctx.Err() != nil {
			return lease.AppendUints(nil, uint64(n)), err
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (s *server) status(ctx context.Context, id lease.Token) (response []byte, err error) {
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}
	oldest := topic.NoOffset
	err = s.viewQueue(id, func(q *lease.Queue, start, end storage.Offset) {
		c := q.Counts(end)
		response = lease.AppendUints(nil, c.Depth, c.Leased, c.Delayed, c.Failed, q.Acked, q.DeadLettered, q.Removed)
		if o := max(q.Oldest(), start); o < end {
			oldest = o
		}
	})
	var age int64
	if oldest != topic.NoOffset {
		data, fetchErr := s.leader.Fetch(oldest, 1)
		b, _, err := topic.ReadBatch(data)
		if err != nil {
			return nil, raftlog.Retry(cmp.Or(fetchErr, err))
		}
		age = max(s.env.Clock.Now().UnixMilli()-b.Stamp(), 0)
	}
	return lease.AppendUints(response, uint64(age)), err
}

func (s *server) topicName() string {
	t, _ := s.env.Meta.TopicByIncarnation(s.leader.Partition().Incarnation) // known while a replica is open
	return t.Name
}

func (s *server) log() *zap.Logger {
	return s.env.Logger.With(zap.String("topic", s.topicName()), zap.Uint32("partition", s.leader.Partition().Index))
}
