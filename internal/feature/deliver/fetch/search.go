package fetch

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

const (
	// searchSilence is how long a Search goes on after the last response.
	searchSilence = time.Second
	// minStragglerWait is the least time that Search.Wait allows for the next response.
	minStragglerWait = 100 * time.Millisecond
)

// A Place names a partition of a known topic.
type Place struct {
	Topic *metastore.Topic
	Index uint32
}

// Partition returns the identity of the partition.
func (p Place) Partition() ext.Partition {
	return ext.Partition{Incarnation: p.Topic.Incarnation, Index: p.Index}
}

// A Search finds the beginnings of many partitions in the background. It leaves out those that fail or
// are unavailable. It is safe for concurrent use.
type Search struct {
	began     time.Time
	results   map[ext.Partition]*result // immutable
	responded chan struct{}             // signals each response
	done      chan struct{}
}

type result struct {
	done      chan struct{}
	beginning Beginning // set before done is closed
}

// NewSearch calls Begin in each place.
func NewSearch(source tap.Source, places []Place) *Search {
	s := &Search{
		began:     time.Now(),
		results:   map[ext.Partition]*result{},
		responded: make(chan struct{}, 1),
		done:      make(chan struct{}),
	}

	// The search outlives its caller's deadline. Otherwise a caller with a tight deadline would repeat
	// the search, or save a cursor without the starts.
	ctx, cancel := context.WithCancel(source.Env().Life)
	silence := time.AfterFunc(searchSilence, cancel)

	var pending atomic.Int64
	pending.Store(1) // until all calls have been started
	finish := func() {
		if pending.Add(-1) == 0 {
			silence.Stop()
			cancel()
			close(s.done)
		}
	}
	defer finish()

	for _, p := range places {
		// An unavailable partition must not hold up the others.
		if !hasLiveMajority(p.Topic.Partitions[p.Index], source.Env().Meta.Member) {
			continue
		}

		r := &result{done: make(chan struct{})}
		find := func() {
			defer finish()
			defer close(r.done)

			// After an error, the partition's stream tries again and reports it.
			if r.beginning, _ = Begin(ctx, source, p.Topic, p.Index); r.beginning.Known() {
				silence.Reset(searchSilence)
				notify.Wake(s.responded)
			}
		}

		s.results[p.Partition()] = r
		pending.Add(1)
		if !source.Go(find) {
			find() // the node is closed, so it fails at once
		}
	}
	return s
}

// Wait returns when the search has ended. It returns earlier if the remaining partitions are much slower
// than the others, or if half of the time until the deadline of ctx has passed.
func (s *Search) Wait(ctx context.Context) {
	// The caller needs time for its own work too.
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}

	stragglers := time.NewTimer(searchSilence)
	defer stragglers.Stop()

	for {
		select {
		case <-s.responded:
			// A partition that does not respond must not hold up the others for long.
			stragglers.Reset(max(minStragglerWait, 2*time.Since(s.began)))
		case <-stragglers.C:
			return
		case <-s.done:
			return
		case <-ctx.Done():
			return
		}
	}
}

// Found returns the beginning of p if the search has found it by now. s may be nil.
func (s *Search) Found(p ext.Partition) Beginning {
	if s == nil || s.results[p] == nil || !notify.Closed(s.results[p].done) {
		return Beginning{}
	}
	return s.results[p].beginning
}

// Await is like Found, but first waits until the search has ended in p.
func (s *Search) Await(p ext.Partition) Beginning {
	if s != nil && s.results[p] != nil {
		<-s.results[p].done
	}
	return s.Found(p)
}

// hasLiveMajority reports whether most replicas of p are on members that are not known to be down.
func hasLiveMajority(p metastore.Partition, member func(storage.NodeID) (metastore.Member, bool)) bool {
	live := 0
	for _, replica := range p.Replicas {
		if m, ok := member(replica.Node); ok && !m.Liveness.Down() {
			live++
		}
	}
	return 2*live > len(p.Replicas)
}
