//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// compactionWorkload keeps a map in one compacted partition. Clients put and delete keys,
// some conditionally, and each node follows the map with an open reader.
//
// Property: K1, K2, K3, T5
type compactionWorkload struct {
	feed
	history mapHistory
}

type mapHistory struct {
	updates map[string]update // by the value of their write
	seen    map[stele.Offset][]string
	views   []mapView
}

// An update is a write to the map. Its offset is also set if it was conditional.
type update struct {
	*write
	key       string
	tombstone bool
}

// A mapView is the map of a reader that has reached the partition's end.
type mapView struct {
	end    stele.Offset
	values map[string]string
}

// checkMap checks that each offset holds one valid update, and that each view has the
// latest update of every key.
func checkMap(h *mapHistory) error {
	log, placed := map[stele.Offset]update{}, map[string]stele.Offset{}
	place := func(at stele.Offset, value string) error {
		u, known := h.updates[value]
		other, taken := log[at]
		before, again := placed[value]
		switch {
		case !known:
			return fmt.Errorf("%q at %d was not written to this topic", value, at)
		case u.effect == excluded || u.offset != stele.NoOffset && u.offset != at || again && before != at:
			return fmt.Errorf("%+v is at %d", *u.write, at)
		case taken && other.value != value:
			return fmt.Errorf("%+v and %+v are both at %d", *u.write, *other.write, at)
		}
		log[at], placed[value] = u, at
		return nil
	}
	var errs []error
	for at, values := range h.seen {
		for _, v := range values {
			errs = append(errs, place(at, v))
		}
	}
	mayBeDeleted := map[string]bool{} // by a tombstone that nobody saw
	for v, u := range h.updates {
		_, seen := placed[v]
		if u.effect == happened {
			errs = append(errs, place(u.offset, v))
		} else if u.effect == possible && u.tombstone && !seen {
			mayBeDeleted[u.key] = true
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	for _, view := range h.views {
		latest := map[string]update{}
		for at := range view.end {
			if u, ok := log[at]; ok {
				latest[u.key] = u
			}
		}
		for key, u := range latest {
			if got, ok := view.values[key]; ok && got != u.value || !ok && !u.tombstone && !mayBeDeleted[key] {
				return fmt.Errorf("at %d, %s is %q, but its latest update is %+v (tombstone: %v)", view.end, key, got, *u.write, u.tombstone)
			}
		}
	}
	return nil
}

func newCompactionWorkload(r *trial) workload {
	return &compactionWorkload{
		feed:    feed{trial: r, topic: "prices"},
		history: mapHistory{updates: map[string]update{}, seen: map[stele.Offset][]string{}},
	}
}

func (m *compactionWorkload) topics() []workloadTopic {
	return []workloadTopic{{m.topic, stele.TopicConfig{Compact: true, TombstoneAge: 8 * time.Second}}}
}

func (m *compactionWorkload) write(c *client) {
	c.withProducer(stele.ProducerConfig{}, func(producer *stele.Producer) {
		for c.think(writeEvery) {
			if c.call(func(ctx context.Context) error { return m.update(ctx, c, producer) }) == nil {
				m.completed.Add(1)
			}
		}
	})
}

func (m *compactionWorkload) update(ctx context.Context, c *client, producer *stele.Producer) (err error) {
	next := stele.NoOffset
	if c.rng.IntN(2) == 0 {
		ranges, err := c.node.Offsets(ctx, m.topic)
		if err != nil {
			return err
		}
		next = ranges[0].End
		c.sleep(writeEvery / 3)
	}
	// Most keys are rarely written, so their records survive many passes.
	key := fmt.Sprint("key-", c.rng.IntN(1+c.rng.IntN(40)))
	u := update{m.begin(c, c.id, 0), key, c.rng.IntN(4) == 0}
	m.record(func() { u.offset, m.history.updates[u.value] = next, u })
	r := stele.Record{Key: []byte(key), Headers: []stele.Header{{Value: []byte(u.value)}}}
	if !u.tombstone {
		r.Value = []byte(u.value)
	}
	if next != stele.NoOffset {
		err = producer.ProduceIf(ctx, stele.TopicPartition{Topic: m.topic}, next, r)
	} else if at, failed := producer.Produce(ctx, m.topic, r); failed == nil {
		m.record(func() { u.offset = at[0].Offset })
	} else {
		err = failed
	}
	m.conclude(u.write, c.effectOf(err))
	if _, conflict := errors.AsType[*stele.ConflictError](err); conflict {
		return nil
	}
	return err
}

// apply applies a record to a map and adds it to the history.
func (m *compactionWorkload) apply(values map[string]string, at stele.Offset, r *stele.Record) {
	if r.Value == nil {
		delete(values, string(r.Key))
	} else {
		values[string(r.Key)] = string(r.Value)
	}
	m.record(func() { m.history.seen[at] = append(m.history.seen[at], string(r.Headers[0].Value)) })
}

func (m *compactionWorkload) consume(c *client) {
	for ok := c.catchUp(); ok && c.sleep(2*time.Second); {
		var r *stele.Reader
		if c.call(func(ctx context.Context) (err error) {
			r, err = c.node.NewReader(ctx, stele.TopicPartition{Topic: m.topic}, stele.FromStart())
			return err
		}) == nil {
			_ = c.vet(m.follow(c, r), stele.ErrMissedDelete)
			r.Close()
		}
	}
}

// follow reads until an error. It sometimes falls behind by more than TombstoneAge.
func (m *compactionWorkload) follow(c *client, r *stele.Reader) error {
	for values := map[string]string{}; c.sleep(drawFrom(c.rng, 1, 1, 1, 1, 1, 1, 1, 1, 1, time.Duration(50)) * time.Second); {
		view, err := r.Fetch(c.ctx, drawFrom(c.rng, 1, 64<<10))
		if err != nil {
			return err
		}
		for view.Next() {
			m.apply(values, view.Offset(), view.Record())
		}
		if err := view.Err(); err != nil {
			return err
		}
		if r.Offset() >= r.HighWatermark() {
			m.record(func() { m.history.views = append(m.history.views, mapView{r.Offset(), maps.Clone(values)}) })
		}
	}
	return nil
}

func (m *compactionWorkload) check(ctx context.Context, n *stele.Node) error {
	if err := n.CompactTopic(ctx, m.topic); err != nil {
		return err
	}
	ranges, err := n.Offsets(ctx, m.topic)
	if err != nil {
		return err
	}
	records, err := testcluster.ReadTopic(ctx, n, m.topic)
	if err != nil {
		return err
	}
	final, keys := mapView{ranges[0].End, map[string]string{}}, map[string]bool{}
	for _, r := range records {
		m.apply(final.values, r.Offset, &r.Record)
		keys[string(r.Key)] = true
	}
	if len(keys) != len(records) {
		return fmt.Errorf("compaction left %d records of %d keys", len(records), len(keys))
	}
	return m.inspect(func() error {
		m.history.views = append(m.history.views, final)
		for _, w := range m.writes {
			if w.effect == happened && w.offset >= final.end {
				return fmt.Errorf("lost write %+v", *w)
			}
		}
		return checkMap(&m.history)
	})
}
