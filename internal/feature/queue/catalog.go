package queue

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// open returns a queue's definition, or ErrNotFound.
func (s *Service) open(ctx context.Context, topicName, name string) (t metastore.Topic, def queuestate.Definition, err error) {
	if err := checkName("Queue.Name", name); err != nil {
		return t, def, err
	}
	t, catalog, err := s.catalog(ctx, topicName, name)
	if err != nil {
		return t, def, err
	}
	if i := indexOf(catalog, name); i >= 0 {
		return t, catalog[i], nil
	}
	return t, def, ErrNotFound
}

func indexOf(catalog []queuestate.Definition, name string) int {
	return slices.IndexFunc(catalog, func(def queuestate.Definition) bool { return def.Name == name })
}

// catalog returns a topic's definitions, for a caller that looks for the named queue
// or, if name is empty, for any.
func (s *Service) catalog(ctx context.Context, topicName, name string) (t metastore.Topic, catalog []queuestate.Definition, err error) {
	for range 2 { // the first lookup may find an earlier topic of that name
		if t, err = s.topics.DescribeTopic(ctx, topicName); err == nil {
			catalog, err = s.anyCatalog(ctx, t, name)
		}
		if !errors.Is(err, topic.ErrTopicDeleted) || s.env.Meta.Barrier(ctx) != nil {
			break
		}
	}
	return t, catalog, unchanged(err)
}

// anyCatalog asks partition 0 and, if that is slow to answer, the others. A change
// that was reported as done has reached them all. But a new partition may have no
// copy yet, so only partition 0 can tell that a queue does not exist.
func (s *Service) anyCatalog(ctx context.Context, t metastore.Topic, name string) ([]queuestate.Definition, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var found atomic.Pointer[[]queuestate.Definition]
	askOthers := func() {
		if catalog := s.copyOfCatalog(ctx, t); indexOf(catalog, name) >= 0 || (name == "" && len(catalog) > 0) {
			found.Store(&catalog)
			cancel()
		}
	}
	defer time.AfterFunc(min(patience, s.env.CallTimeout)/2, func() { s.host.Go(askOthers) }).Stop()

	catalog, err := s.list(ctx, home(t))
	if errors.Is(err, topic.ErrLost) {
		defer time.AfterFunc(s.env.CallTimeout, cancel).Stop()
		askOthers()
	}
	if copied := found.Load(); err != nil && copied != nil {
		return *copied, nil
	}
	return catalog, err
}

// copyOfCatalog returns the definitions from a partition other than 0, or nil.
func (s *Service) copyOfCatalog(ctx context.Context, t metastore.Topic) []queuestate.Definition {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var found atomic.Pointer[[]queuestate.Definition]
	var answered atomic.Bool
	for len(t.Partitions) > 1 {
		_ = eachPartition(len(t.Partitions)-1, func(i uint32) error {
			attempt, stop := clock.CancelAfter(ctx, patience)
			defer stop()
			catalog, err := s.list(attempt, ext.Partition{Incarnation: t.Incarnation, Index: i + 1})
			if err == nil {
				answered.Store(true)
				if len(catalog) > 0 {
					found.Store(&catalog)
					cancel()
				}
			}
			return ctx.Err()
		})
		if answered.Load() || clock.Sleep(ctx, patience/4, s.env.Life.Done()) != nil || s.env.Life.Err() != nil {
			break
		}
	}

	if catalog := found.Load(); catalog != nil {
		return *catalog
	}
	return nil
}

func (s *Service) list(ctx context.Context, p ext.Partition) ([]queuestate.Definition, error) {
	f := s.requestFormat(usualFormat)
	response, err := s.callIn(ctx, f, p, queuestate.Op{Kind: kindList})
	if err != nil {
		return nil, err
	}
	d := newDecoder(response)
	catalog := queuestate.ReadDefinitions(d, f)
	return catalog, d.End()
}
