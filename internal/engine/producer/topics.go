package producer

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A topicView caches a topic until the local metadata change.
type topicView struct {
	topic   metastore.Topic
	queues  []atomic.Pointer[queue] // by partition; created on demand
	stale   <-chan struct{}         // closed when the metadata changed
	suspect atomic.Bool             // a partition reported that the incarnation was deleted
	sticky  *sticky                 // chooses the partition for records without keys

	preferred []uint32 // by records without keys; see standing.Preferred
}

func (v *topicView) fresh() bool {
	select {
	case <-v.stale:
		return false
	default:
		return !v.suspect.Load()
	}
}

// view returns the current view of a topic.
func (p *Producer) view(ctx context.Context, name string) (*topicView, error) {
	p.mu.Lock()
	v := p.mu.views[name]
	p.mu.Unlock()
	if v != nil && v.fresh() {
		return v, nil
	}

	ctx, cancel := request.Bind(ctx, p.env.Life)
	defer cancel()
	v, err := p.lookUp(ctx, name, v)
	return v, request.MapClosed(ctx, err)
}

// lookUp looks up a topic and replaces its cached view v, which may be nil.
func (p *Producer) lookUp(ctx context.Context, name string, v *topicView) (*topicView, error) {
	if err := p.env.Topics.AwaitCaughtUp(ctx); err != nil {
		return nil, err
	}

	// A partition has reported a deletion that the local metadata may not show yet.
	if v != nil && v.suspect.Load() {
		if err := p.env.Topics.Barrier(ctx); err != nil {
			return nil, err
		}
	}

	for {
		t, err := p.env.Topics.Active(ctx, name)
		if err != nil {
			request.Account(p.env.Problems, name, err)
			var retired *metastore.TopicRetiredError
			if errors.Is(err, metastore.ErrTopicNotFound) || errors.Is(err, metastore.ErrTopicDeleting) || errors.As(err, &retired) {
				p.forget(name, v)
			}
			return nil, err
		}

		if now, ok := p.cacheTopic(t); ok {
			return now, nil
		}
	}
}

// cacheTopic stores a view of found, unless the local metadata now have another incarnation. A
// delayed lookup thus cannot replace a newer view.
func (p *Producer) cacheTopic(found metastore.Topic) (*topicView, bool) {
	p.mu.Lock()
	_, stale := p.env.Meta.Watch()
	t, err := p.env.Meta.Topic(found.Name)
	if err != nil || t.Incarnation != found.Incarnation || t.State != metastore.TopicActive {
		p.mu.Unlock()
		return nil, false
	}

	v := &topicView{
		topic:     t,
		stale:     stale,
		sticky:    new(sticky),
		preferred: standing.Preferred(p.env.Meta.Members(), &t),
	}
	old := p.mu.views[t.Name]
	if old != nil && old.topic.Incarnation == t.Incarnation {
		if limit := t.Config.MaxBatchBytes; limit != old.topic.Config.MaxBatchBytes {
			for _, q := range p.mu.queues {
				if q.Incarnation == t.Incarnation {
					q.topicLimit.Store(limit)
				}
			}
		}
		v.sticky = old.sticky
		v.queues = old.queues
		old = nil
	} else {
		v.sticky.current.Store(uint32(p.env.Rand())) // spreads short-lived producers
	}

	if len(v.queues) != len(t.Partitions) {
		v.queues = make([]atomic.Pointer[queue], len(t.Partitions))
	}

	p.mu.views[t.Name] = v
	p.mu.Unlock()

	if old != nil {
		p.end(func(i storage.Incarnation) bool { return i == old.topic.Incarnation })
	}
	return v, true
}

// forget drops the view of a deleted topic.
func (p *Producer) forget(name string, v *topicView) {
	if v == nil {
		return
	}
	p.mu.Lock()
	if p.mu.views[name] == v {
		delete(p.mu.views, name)
	}
	p.mu.Unlock()
	p.end(func(i storage.Incarnation) bool { return i == v.topic.Incarnation })
}

// keep drops the state, and fails the calls, of incarnations that are not alive.
func (p *Producer) keep(alive func(storage.Incarnation) bool) {
	p.end(func(i storage.Incarnation) bool { return !alive(i) })
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, v := range p.mu.views {
		if !alive(v.topic.Incarnation) {
			delete(p.mu.views, name)
		}
	}
	for a := range p.mu.spent {
		if !alive(a.Incarnation) { // it can get no more batches
			delete(p.mu.spent, a)
		}
	}
}

// end fails the queues of the topic incarnations that were deleted.
func (p *Producer) end(over func(storage.Incarnation) bool) {
	for _, q := range p.allQueues() {
		if over(q.Incarnation) {
			q.fail(record.ErrTopicDeleted)
		}
	}
}

// invalidate makes the next call look q's topic up again.
func (p *Producer) invalidate(q *queue) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if v := p.mu.views[q.topic]; v != nil && v.topic.Incarnation == q.Incarnation {
		v.suspect.Store(true)
	}
}

// queueFor returns the queue of a partition, which all cached views of the topic share. The
// successor of a closed queue uses a new producer ID or epoch, or its first batches would be taken
// for duplicates.
func (p *Producer) queueFor(v *topicView, partition uint32) *queue {
	if q := v.queues[partition].Load(); q != nil && !q.over.Load() {
		return q
	}
	q := p.openQueue(v, partition, plainQueue)
	v.queues[partition].Store(q)
	return q
}

// openQueue returns a partition's queue for one kind of batch, and creates it if necessary.
func (p *Producer) openQueue(v *topicView, partition uint32, kind queueKind) *queue {
	p.mu.Lock()
	defer p.mu.Unlock()

	at := wire.Address{Incarnation: v.topic.Incarnation, Partition: partition}
	q := p.mu.queues[queueKey{at, kind}]
	if q == nil {
		q = newQueue(p, v, partition)
		q.queueKind = kind

		// A queue that opens now has missed the failure of the others, so it starts out ended.
		switch {
		case p.mu.failed != nil:
			q.mu.ended = p.mu.failed
		case p.mu.closed:
			q.mu.ended = q.annotate(ext.Ended(p.lifetime))
		case !p.env.Topics.Alive(at.Incarnation):
			q.mu.ended = q.annotate(record.ErrTopicDeleted)
		default:
			if kind == plainQueue {
				q.mu.identity = p.mu.spent[at]
			}
			p.mu.queues[queueKey{at, kind}] = q
		}
	}
	return q
}

// A Copier appends previously validated records to one incarnation of a topic. It checks only their
// size.
type Copier struct {
	p    *Producer
	view *topicView
}

// NewCopier returns a Copier for the topic that has the name now.
func (p *Producer) NewCopier(ctx context.Context, topic string) (*Copier, error) {
	v, err := p.view(ctx, topic)
	return &Copier{p, v}, err
}

// Incarnation returns the incarnation that c appends to.
func (c *Copier) Incarnation() storage.Incarnation { return c.view.topic.Incarnation }

// BatchBytes returns the size limit of a batch's records.
func (c *Copier) BatchBytes(partition uint32) int { return c.p.queueFor(c.view, partition).limit() }

// Append is like ProduceTo.
func (c *Copier) Append(ctx context.Context, partition uint32, records []record.Record) ([]record.Position, error) {
	if err := c.p.admit.Size(&c.view.topic, records); err != nil {
		return nil, err
	}
	return c.p.produce(ctx, c.p.queueFor(c.view, partition), records)
}
