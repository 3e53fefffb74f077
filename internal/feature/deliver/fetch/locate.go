package fetch

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

const (
	// parallel bounds the concurrent calls of Each and Gather.
	parallel = 64
	// stalledAfter is how long a call made by Gather runs before it stops counting against the
	// limit on concurrent calls.
	stalledAfter = 100 * time.Millisecond
)

// Each calls f concurrently for 0 to n-1, and returns the first error.
func Each(ctx context.Context, n int, f func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallel)
	for i := range n {
		g.Go(func() error { return f(ctx, i) })
	}
	return g.Wait()
}

// Gather is like Each for calls that may wait out a timeout, such as those to
// unavailable partitions. They do not hold up the others.
func Gather(n int, f func(i int)) {
	var calls sync.WaitGroup
	slots := make(chan struct{}, parallel)
	for i := range n {
		slots <- struct{}{}
		calls.Go(func() {
			stalled := time.AfterFunc(stalledAfter, func() { <-slots })
			f(i)
			if stalled.Stop() {
				<-slots
			}
		})
	}
	calls.Wait()
}

// CheckTopics validates a configured list of topic names.
func CheckTopics(field string, names []string, limit int) error {
	if len(names) == 0 || len(names) > limit {
		return &metastore.InvalidError{
			Field:   field,
			Value:   fmt.Sprint(len(names), " topics"),
			Allowed: fmt.Sprintf("1 to %d", limit),
		}
	}
	sorted := slices.Sorted(slices.Values(names))
	for i, name := range sorted[1:] {
		if name == sorted[i] {
			return &metastore.InvalidError{Field: field, Value: fmt.Sprintf("%.80q twice", name), Allowed: "distinct names"}
		}
	}
	return nil
}

// Locate returns the position of start in a partition. For topic.FromStart that is ext.Oldest, which
// needs no request. Any other position has a guard.
func Locate(ctx context.Context, source tap.Source, t *metastore.Topic, index uint32, start topic.Start) (ext.Position, error) {
	if start == topic.FromStart() {
		return ext.Oldest(), nil
	}

	zero, err := Resume(ctx, source, ext.Partition{Incarnation: t.Incarnation, Index: index}, ext.Position{})
	if err != nil {
		return zero, err
	}

	log := source.Open(t, index)
	p, err := log.Locate(ctx, tap.Start(start))
	if err != nil {
		return p, err
	}

	p.Epoch = zero.Epoch
	switch {
	case p.Guard == 0:
		p.Guard = ext.NoKeys
	case !t.HasGaps() || p.Guard == ext.GuardFrom(p.Offset): // no tombstone after p has been removed
		p.Guard = ext.GuardFrom(0) // the reader may have its keys from elsewhere, so it needs every later tombstone
	default:
		// An operator may move a group without the right to read. The guard then covers only later tombstones.
		if guard, err := guardAt(ctx, log, p.Mark); err == nil {
			p.Guard = guard
		} else if !permit.IsDenial(err) {
			return p, err
		}
	}
	return p, nil
}

// guardAt returns a guard for the tombstones that a compacted partition still has after a record. Those
// that are gone already must not count, or no reader could begin at an old offset or time.
func guardAt(ctx context.Context, log tap.Log, at ext.Mark) (ext.Guard, error) {
	var got tap.Read
	node := log.Responder()
	err := request.Retrier{Again: request.Transient}.Do(ctx, func() (err error) {
		if node == 0 {
			if node, err = log.Await(ctx, at.Offset); err != nil {
				return err
			}
		}

		got, err = log.Read(ctx, node, ext.Position{Mark: at}, minRead)
		node = 0
		return err
	})
	return ext.GuardFrom(got.Horizon), err
}

// Resume moves a stored position back to where a later forced recovery began to
// reuse offsets. On error it returns p.
func Resume(ctx context.Context, source tap.Source, part ext.Partition, p ext.Position) (ext.Position, error) {
	if source.Env().Meta.Epoch() == 0 || p.IsOldest() {
		return p, nil
	}
	mark, err := source.Resume(ctx, part, p.Mark)
	if err == nil {
		p.Mark = mark
	}
	return p, err
}

// ResumeRetrying is Resume, repeated until the partition responds or ctx ends.
func ResumeRetrying(ctx context.Context, source tap.Source, part ext.Partition, p ext.Position) (ext.Position, error) {
	err := request.Retrier{Again: request.Transient}.Do(ctx, func() (err error) {
		p, err = Resume(ctx, source, part, p)
		return err
	})
	return p, err
}
