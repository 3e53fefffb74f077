package producer

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/admit"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// topicView is what a producer knows of a topic: as the metadata here said,
// until they change.
type topicView struct {
	topic   metastore.Topic
	lanes   []atomic.Pointer[queue] // by partition; made when needed
	stale   <-chan struct{}         // closed when the metadata changed
	suspect atomic.Bool             // a partition answered that this life has ended
	current *atomic.Uint32          // the partition for records without keys
}

func (v *topicView) fresh() bool {
	select {
	case <-v.stale:
		return false
	default:
		return !v.suspect.Load()
	}
}

// view returns the topic that has the name.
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

// lookUp replaces what was known of a topic.
func (p *Producer) lookUp(ctx context.Context, name string, v *topicView) (*topicView, error) {
	if err := p.env.Topics.AwaitCaughtUp(ctx); err != nil {
		return nil, err
	}
	if v != nil && v.suspect.Load() {
		if err := p.env.Topics.Barrier(ctx); err != nil {
			return nil, err
		}
	}
	for {
		t, err := p.env.Topics.Active(ctx, name)
		if err != nil {
			var retired *metastore.TopicRetiredError
			if errors.Is(err, metastore.ErrTopicNotFound) || errors.Is(err, metastore.ErrTopicDeleting) || errors.As(err, &retired) {
				p.forget(name, v)
			}
			return nil, err
		}
		if now, ok := p.see(t); ok {
			return now, nil
		}
	}
}

// see remembers a topic, unless what was found is not what the metadata here
// say by now: views of a name follow each other as the lives of the topic do,
// however long the goroutine that found one of them was held up.
func (p *Producer) see(found metastore.Topic) (*topicView, bool) {
	p.mu.Lock()
	_, stale := p.env.Meta.Watch()
	t, err := p.env.Meta.Topic(found.Name)
	if err != nil || t.Incarnation != found.Incarnation || t.State != metastore.TopicActive {
		p.mu.Unlock()
		return nil, false
	}
	v := &topicView{topic: t, stale: stale, current: new(atomic.Uint32)}
	old := p.mu.views[t.Name]
	if old != nil && old.topic.Incarnation == t.Incarnation {
		v.current, v.lanes, old = old.current, old.lanes, nil
	} else {
		v.current.Store(uint32(p.env.Rand())) // spreads short-lived producers
	}
	if len(v.lanes) != len(t.Partitions) {
		v.lanes = make([]atomic.Pointer[queue], len(t.Partitions))
	}
	p.mu.views[t.Name] = v
	p.mu.Unlock()
	if old != nil {
		p.end(func(i storage.Incarnation) bool { return i == old.topic.Incarnation })
	}
	return v, true
}

// forget drops a topic that is not there any more.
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

// keep forgets what is not alive, and ends what waits for it.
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
		if !alive(a.Incarnation) { // and so nothing can be numbered there any more
			delete(p.mu.spent, a)
		}
	}
}

// end ends what waits for lives of topics that are over.
func (p *Producer) end(over func(storage.Incarnation) bool) {
	for _, l := range p.allQueues() {
		if over(l.Incarnation) {
			l.fail(record.ErrTopicDeleted)
		}
	}
}

// doubt has the next call look the topic up anew.
func (p *Producer) doubt(l *queue) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if v := p.mu.views[l.topic]; v != nil && v.topic.Incarnation == l.Incarnation {
		v.suspect.Store(true)
	}
}

// queueFor returns the way to a partition: the same one for all views, until it
// ends. The next one takes another identity than the one that numbered batches
// there before, or its first ones would be taken for repetitions of those.
func (p *Producer) queueFor(v *topicView, partition uint32) *queue {
	if l := v.lanes[partition].Load(); l != nil && !l.over.Load() {
		return l
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	at := wire.Address{Incarnation: v.topic.Incarnation, Partition: partition}
	l := p.mu.lanes[at]
	if l == nil {
		l = newQueue(p, v, partition)
		switch {
		case p.mu.failed != nil:
			l.mu.ended = p.mu.failed
		case p.mu.closed:
			l.mu.ended = l.about(ext.Ended(p.life))
		case !p.env.Topics.Alive(at.Incarnation):
			l.mu.ended = l.about(record.ErrTopicDeleted)
		default:
			l.mu.identity = p.mu.spent[at]
			p.mu.lanes[at] = l
		}
	}
	v.lanes[partition].Store(l)
	return l
}

// A Copier appends records that were accepted before to one incarnation of a topic. It
// checks only their size.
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
func (c *Copier) BatchBytes(partition uint32) int { return c.p.queueFor(c.view, partition).limit }

// Append is like ProduceTo.
func (c *Copier) Append(ctx context.Context, partition uint32, records []record.Record) ([]record.Position, error) {
	if err := admit.Size(records, int(c.view.topic.Config.MaxRecordBytes)); err != nil {
		return nil, err
	}
	return c.p.produce(ctx, c.p.queueFor(c.view, partition), records)
}

// Cache reports whether t, the result of an earlier lookup, is still current, and caches
// it if so. Cache, IsCached and CacheSize are exported for the cluster tests.
func (p *Producer) Cache(t metastore.Topic) bool {
	_, ok := p.see(t)
	return ok
}

// IsCached reports whether a call for the topic needs no lookup.
func (p *Producer) IsCached(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	v := p.mu.views[name]
	return v != nil && v.fresh()
}

// CacheSize returns the number of topics and partitions that p keeps state for.
func (p *Producer) CacheSize() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.mu.views) + len(p.mu.lanes) + len(p.mu.spent)
}
