package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
)

// A blob is a state machine whose commands do nothing, and whose snapshot is random bytes.
type blob struct{ size int64 }

func (*blob) Apply(state.Entry) (struct{}, error) { return struct{}{}, nil }
func (b *blob) Snapshot() (io.WriterTo, error)    { return b, nil }

func (b *blob) WriteTo(w io.Writer) (int64, error) {
	return io.CopyN(w, rand.NewChaCha8([32]byte{}), b.size)
}

func (b *blob) Restore(r io.Reader) (err error) {
	b.size, err = io.Copy(io.Discard, r)
	return err
}

// leaderOf waits for the node that leads partition 0 of a topic.
func (s *steleSubject) leaderOf(ctx context.Context, topic string) (node int, err error) {
	leads := func(p stele.PartitionStatus) bool { return p.Topic == topic && p.Partition == 0 && p.Role.IsLeader() }
	err = poll(ctx, time.Millisecond, func() bool {
		node = slices.IndexFunc(s.nodes, func(n *stele.Node) bool { return slices.ContainsFunc(n.Status().Partitions, leads) })
		return node >= 0
	})
	return node, err
}

func (s *steleSubject) OpenMachine(ctx context.Context) (func(context.Context, []byte) error, error) {
	replicas := make([]*state.Replica[struct{}], len(s.nodes))
	for i, node := range s.nodes {
		var err error
		if replicas[i], err = state.Open(ctx, node, "versus", new(blob), state.Config{}); err != nil {
			return nil, err
		}
	}
	leader, err := s.leaderOf(ctx, replicas[0].Topic())
	return func(ctx context.Context, command []byte) error {
		_, err := replicas[leader].Propose(ctx, command)
		return err
	}, err
}

type steleKeys struct{ store *kv.Store }

func (s *steleSubject) OpenKeys(ctx context.Context) (Keys, error) {
	store, err := kv.Open(ctx, s.nodes[0], "versus", kv.Config{})
	if err != nil {
		return nil, err
	}
	leader, err := s.leaderOf(ctx, store.Topic())
	if err == nil {
		store, err = kv.Open(ctx, s.callers[leader], "versus", kv.Config{StaleReads: s.stale})
	}
	return steleKeys{store}, err
}

func (k steleKeys) Get(ctx context.Context, key string) ([]byte, error) {
	e, err := k.store.Get(ctx, key)
	return e.Value, err
}

func (k steleKeys) Put(ctx context.Context, key string, value []byte) (uint64, error) {
	revision, err := k.store.Put(ctx, key, value)
	return uint64(revision), err
}

func (k steleKeys) PutAll(ctx context.Context, pairs []keyValue) error {
	var ops []kv.Op
	for _, p := range pairs {
		ops = append(ops, kv.Put(p.key, p.value))
	}

	revision, err := k.store.Commit(ctx, ops...)
	for _, p := range pairs {
		*p.revision = uint64(revision)
	}
	return err
}

func (k steleKeys) Swap(ctx context.Context, key string, value []byte, old uint64) (uint64, error) {
	revision, err := k.store.Update(ctx, key, value, kv.Revision(old))
	return uint64(revision), err
}

func (k steleKeys) Watch(ctx context.Context, key string, after uint64, deliver func([]byte)) error {
	for change, err := range k.store.WatchKey(ctx, key, kv.Revision(after)) {
		if err != nil {
			return err
		}
		for _, event := range change.Events {
			deliver(event.Value)
		}
	}
	return errors.New("watch ended")
}

// inBatches calls f for consecutive ranges of [0, n), a few at a time.
func inBatches(n int, f func(from, to int) error) error {
	const size = 1000
	var calls errgroup.Group
	calls.SetLimit(4)
	for from := 0; from < n; from += size {
		calls.Go(func() error { return f(from, min(from+size, n)) })
	}
	return calls.Wait()
}

func (r *run) backlog() int { return int(r.LoadBytes) / r.ValueSize }

// scattered returns distinct keys in no order.
func scattered(i int) string { return fmt.Sprintf("%016x", uint64(i)*0x9e3779b97f4a7c15) }

// keys fills a key-value store in key order, overwrites a twentieth of the keys in random order,
// and reads a thousandth back. Random writes take several times as long.
func (r *run) keys(ctx context.Context) error {
	s, err := as[*steleSubject](r.subject)
	if err != nil {
		return err
	}
	store, err := kv.Open(ctx, s.nodes[0], "large", kv.Config{})
	if err != nil {
		return err
	}

	key := func(i int) string { return fmt.Sprintf("%016d", i) }
	value := newValuePool(r.ValueSize).value

	write := func(n int, pick func(int) int) error {
		return inBatches(n, func(from, to int) error {
			var ops []kv.Op
			for i := from; i < to; i++ {
				k := pick(i)
				ops = append(ops, kv.Put(key(k), value(k)))
			}
			_, err := store.Commit(ctx, ops...)
			return err
		})
	}

	n := r.backlog()
	meter := startMeter(r.dir)
	if err := write(n, func(i int) int { return i }); err != nil {
		return err
	}
	if err := write(n/20, func(int) int { return rand.IntN(n) }); err != nil {
		return err
	}

	err = inBatches(n, func(i, _ int) error {
		e, err := store.Get(ctx, key(i))
		if err == nil && !bytes.Equal(e.Value, value(i)) {
			err = fmt.Errorf("key %d has the wrong value", i)
		}
		return err
	})

	r.setUsage(meter(), int64(n+n/20))
	return err
}

// snapshot writes a snapshot on the first node and restores it on the last.
func (r *run) snapshot(ctx context.Context) error {
	s, err := as[*steleSubject](r.subject)
	if err != nil {
		return err
	}
	writer, err := state.Open(ctx, s.nodes[0], "large", &blob{r.LoadBytes}, state.Config{})
	if err != nil {
		return err
	}
	meter := startMeter(r.dir)
	if err := writer.Snapshot(ctx); err != nil {
		return err
	}
	var restored blob
	reader, err := state.Open(ctx, s.nodes[len(s.nodes)-1], "large", &restored, state.Config{})
	if err != nil {
		return err
	}
	r.setUsage(meter(), int64(r.backlog()))
	if err = errors.Join(writer.Close(ctx), reader.Close(ctx)); err == nil && restored.size != r.LoadBytes {
		err = fmt.Errorf("restored %d of %d bytes", restored.size, r.LoadBytes)
	}
	return err
}

// schedule measures how late records arrive while a backlog waits for the next day.
func (r *run) schedule(ctx context.Context) error {
	s, err := as[*steleSubject](r.subject)
	if err != nil {
		return err
	}
	scheduler, err := schedule.Open(ctx, s.nodes[0], "versus", schedule.Config{})
	if err != nil {
		return err
	}

	l := newLoad(r.Cell, unlimited)
	add := func(n, firstID int, due func(i int) time.Time) error {
		return inBatches(n, func(from, to int) error {
			var items []schedule.Item
			for i := from; i < to; i++ {
				value := binary.LittleEndian.AppendUint64(nil, uint64(due(i).Sub(processStart)))
				record := stele.Record{Value: append(value, l.value(i)[8:]...)}
				items = append(items, schedule.Item{ID: scattered(firstID + i), Topic: steleTopic, Record: record, At: due(i)})
			}
			return scheduler.Add(ctx, items...)
		})
	}

	meter := startMeter(r.dir)
	tomorrow := time.Now().Add(24 * time.Hour)
	if err := add(r.backlog(), 0, func(i int) time.Time { return tomorrow.Add(time.Duration(i) * time.Millisecond) }); err != nil {
		return err
	}

	var late histogram
	var received, early atomic.Int64
	deliver := func(value []byte) {
		d := time.Since(dueTime(value))
		late.add(max(d, 0))
		if d < 0 {
			early.Add(1)
		}
		received.Add(1)
	}

	return r.withTailer(ctx, deliver, func(ctx context.Context) error {
		n := int(r.Duration.Seconds() * float64(r.Rate))
		start := time.Now().Add(2 * time.Second)
		due := func(i int) time.Time { return start.Add(time.Duration(i) * time.Second / time.Duration(r.Rate)) }
		if err := add(n, r.backlog(), due); err != nil {
			return err
		}
		if err := poll(ctx, time.Millisecond, func() bool { return received.Load() >= int64(n) }); err != nil {
			return fmt.Errorf("received %d of %d records: %w", received.Load(), n, err)
		}

		r.setUsage(meter(), int64(r.backlog()+n))
		r.setLatency(&late)
		if early.Load() > 0 {
			return fmt.Errorf("%d records were early", early.Load())
		}
		return nil
	})
}
