package scan

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// An endFinder finds the ends of a reader's partitions, linearizably. It makes one round of
// requests at a time, in a goroutine that runs only while there are callers.
//
// A caller joins only a round that has not begun. One that has begun may lack a record that was
// acknowledged before the call.
type endFinder struct {
	source   tap.Source
	lifetime context.Context
	loop     *loopProgress

	// Owned by the goroutine that runs the rounds.
	topics []probedTopic
	probes []*probe

	mu struct {
		sync.Mutex
		next    *round // has not begun; or nil
		running bool
	}
}

type probedTopic struct {
	name        string
	incarnation storage.Incarnation
	starts      []ext.Position // of the partitions that existed when the reader was opened
	probed      int            // partitions that have a probe
}

// A probe requests the end of one partition. It lasts for many rounds, because its log remembers
// which replica responds.
type probe struct {
	partition ext.Partition
	name      topic.TopicPartition
	log       tap.Log
	finished  *watermark
	start     ext.Position // where the reader began
	resumed   bool         // start takes forced recoveries into account
}

// A round is one set of requests, which all its callers share.
type round struct {
	done    chan struct{} // closed when targets or err is set
	targets []target
	err     error
	callers sync.WaitGroup // that have neither seen the result nor given up
}

// A target is an offset that the loop must reach in one partition.
type target struct {
	probe *probe
	first storage.Offset // the lowest that the reader can get
	end   storage.Offset // 0 if there are no records after the reader's start
}

// newEndFinder returns the endFinder of a reader that begins at the given positions.
func newEndFinder(lifetime context.Context, source tap.Source, loop *loopProgress, starts []*fetch.Progress) *endFinder {
	f := &endFinder{source: source, lifetime: lifetime, loop: loop}
	for _, p := range starts {
		f.topics = append(f.topics, probedTopic{name: p.Name, incarnation: p.Incarnation, starts: slices.Clone(p.Positions)})
	}
	return f
}

// join returns a round that begins after the call. The caller must call its callers.Done.
func (f *endFinder) join() *round {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.mu.next == nil {
		f.mu.next = &round{done: make(chan struct{})}
	}
	if !f.mu.running {
		f.mu.running = f.source.Go(f.run) // if the node is closed, the caller sees the lifetime end
	}
	f.mu.next.callers.Add(1)
	return f.mu.next
}

func (f *endFinder) run() {
	for {
		f.mu.Lock()
		r := f.mu.next
		f.mu.next = nil
		f.mu.running = r != nil
		f.mu.Unlock()
		if r == nil {
			return
		}

		r.targets, r.err = f.find()
		close(r.done)

		// Many callers call again at once. If the next round began without them, the callers would
		// split into two sets that take turns, and each call would wait for two rounds.
		r.callers.Wait()
	}
}

// find makes the requests of one round. They do not end with any caller's context, so that a
// caller with a short deadline fails no other.
func (f *endFinder) find() ([]target, error) {
	// Partitions are rarely added, so the known ones need not wait for the metadata.
	var targets []target
	known := f.probes
	requests, requestsCtx := errgroup.WithContext(f.lifetime)
	requests.Go(func() error { return f.refreshTopics(requestsCtx) })
	requests.Go(func() (err error) {
		targets, err = f.targetsOf(requestsCtx, known)
		return err
	})
	if err := requests.Wait(); err != nil {
		return nil, err
	}

	added, err := f.targetsOf(f.lifetime, f.probes[len(known):])
	return append(targets, added...), err
}

// refreshTopics confirms that the topics still exist, and adds probes for new partitions. The
// replicas of a deleted topic may not know of its deletion, so their responses prove neither.
func (f *endFinder) refreshTopics(ctx context.Context) error {
	meta := f.source.Env().Meta
	if err := meta.Barrier(ctx); err != nil {
		return fmt.Errorf("the metadata is unavailable: %w", err)
	}

	for i := range f.topics {
		known := &f.topics[i]
		t, err := meta.TopicByIncarnation(known.incarnation)
		switch {
		case err != nil && !errors.Is(err, metastore.ErrTopicNotFound):
			return err
		case err == nil && t.State == metastore.TopicRestoring:
			return raftlog.Retry(t.Refusal())
		case err != nil, t.State != metastore.TopicActive:
			return fmt.Errorf("read %q: %w", known.name, topic.ErrTopicDeleted)
		}

		for ; known.probed < len(t.Partitions); known.probed++ {
			f.probes = append(f.probes, f.newProbe(&t, known.probed, known.starts))
		}
	}
	return nil
}

func (f *endFinder) newProbe(t *metastore.Topic, index int, starts []ext.Position) *probe {
	partition := ext.Partition{Incarnation: t.Incarnation, Index: uint32(index)}
	p := &probe{
		partition: partition,
		name:      topic.TopicPartition{Topic: t.Name, Partition: partition.Index},
		log:       f.source.Open(t, partition.Index),
		finished:  f.loop.watermark(partition),
	}
	if index < len(starts) {
		p.start = starts[index]
	}
	return p
}

func (f *endFinder) targetsOf(ctx context.Context, probes []*probe) ([]target, error) {
	targets := make([]target, len(probes))
	err := fetch.Each(ctx, len(probes), func(ctx context.Context, i int) (err error) {
		targets[i], err = f.targetOf(ctx, probes[i])
		return err
	})
	return targets, err
}

// targetOf finds the end of p's partition.
func (f *endFinder) targetOf(ctx context.Context, p *probe) (target, error) {
	env := f.source.Env()
	ctx, cancel := clock.CancelAfter(ctx, env.CallTimeout)
	defer cancel()

	// If a forced recovery has reused offsets, a saved position lies after records that are unread.
	if !p.resumed {
		start, err := fetch.Resume(ctx, f.source, p.partition, p.start)
		if err != nil {
			return target{}, fmt.Errorf("find the position in %v: %w", p.name, err)
		}
		p.start = start
		p.resumed = true
	}

	start, end, err := p.log.Bounds(ctx)
	if err != nil || end <= p.start.Offset {
		return target{probe: p}, err
	}

	p.finished.hint.Offer(p.log.Responder(), end)
	return target{
		probe: p,
		first: max(start, p.start.Offset),
		end:   end,
	}, nil
}
