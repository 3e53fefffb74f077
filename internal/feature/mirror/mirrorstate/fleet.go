package mirrorstate

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// listsAtOnce bounds the partitions that ReadFleet asks at the same time.
const listsAtOnce = 16

// A Fleet is what the partitions of a topic knew about its sources when they were asked.
type Fleet struct {
	host       ext.Host
	topic      storage.Incarnation
	partitions []*State
}

// ReadFleet asks every partition of a topic. It needs the right to describe.
func ReadFleet(ctx context.Context, host ext.Host, topic *metastore.Topic) (Fleet, error) {
	f := Fleet{
		host:       host,
		topic:      topic.Incarnation,
		partitions: make([]*State, len(topic.Partitions)),
	}

	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(listsAtOnce)
	for p := range f.partitions {
		g.Go(func() (err error) {
			f.partitions[p], err = f.partition(p).List(ctx)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return Fleet{}, err
	}
	return f, nil
}

func (f Fleet) partition(index int) Remote {
	return Remote{
		Host: f.host,
		To:   ext.Partition{Incarnation: f.topic, Index: uint32(index)},
	}
}

// Sources returns the sources, sorted by name.
func (f Fleet) Sources() []Source {
	// A sender that cannot report contacts only its home, so any partition may have the last word.
	reports := map[ID]Report{}
	for _, state := range f.partitions {
		for id, r := range state.reports {
			if last, ok := reports[id]; !ok || r.Contact > last.Contact {
				reports[id] = r
			}
		}
	}
	return sourcesOf(Merge(f.partitions).Streams(), reports)
}

// Forget removes the streams of one topic of a source. After an error, a new Fleet still has those that remain.
func (f Fleet) Forget(ctx context.Context, name string, source storage.Incarnation) error {
	// Partition 0 is first. A running sender that misses its stream in its home asks partition 0. If that still had the stream,
	// the sender would open it in the home again, where it would then stay without partition 0 knowing of it.
	for p, state := range f.partitions {
		if !state.hasSource(name, source) {
			continue
		}
		if err := f.partition(p).Forget(ctx, name, source); err != nil {
			return err
		}
	}
	return nil
}

func (s *State) hasSource(name string, source storage.Incarnation) bool {
	for _, stream := range s.streams {
		if stream.Name == name && stream.Source.Incarnation == source {
			return true
		}
	}
	return false
}
