//go:build integration

package programs

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic"
)

// programWindow is a deduplication window that outlasts any program.
const programWindow = 30 * 24 * time.Hour

// dedupWorkload sends requests with message IDs. Clients on all nodes repeat recent and
// old requests of any client, whether those have succeeded, failed or are under way.
type dedupWorkload struct {
	feed
	requests []*idRequest
}

// An idRequest is the history of all calls with one ID.
type idRequest struct {
	id        string
	key       []byte
	calls     int              // that may have appended it
	positions []stele.Position // that calls returned
	firsts    int              // calls that reported no duplicate
}

func newDedupWorkload(r *trial) workload {
	return &dedupWorkload{feed: feed{trial: r, topic: "requests"}}
}

func (d *dedupWorkload) topics() []workloadTopic {
	return []workloadTopic{{d.topic, stele.TopicConfig{Partitions: 2, DeduplicationWindow: programWindow}}}
}

// draw returns a new request or an earlier one, and counts a call of it.
func (d *dedupWorkload) draw(c *client) (q *idRequest) {
	d.record(func() {
		if n := len(d.requests); n > 0 && c.rng.IntN(2) == 0 {
			q = d.requests[n-1-c.rng.IntN(min(n, drawFrom(c.rng, 1, 5, n)))]
		} else {
			q = &idRequest{id: c.unique(), key: drawFrom(c.rng, nil, fmt.Append(nil, c.rng.IntN(10)))}
			d.requests = append(d.requests, q)
		}
		q.calls++
	})
	return q
}

func (d *dedupWorkload) write(c *client) {
	c.withProducer(stele.ProducerConfig{}, func(producer *stele.Producer) {
		for c.think(writeEvery) {
			var calls sync.WaitGroup // concurrent calls share batches
			for range 1 + c.rng.IntN(3) {
				q := d.draw(c)
				calls.Go(func() { d.send(c, producer, q) })
			}
			calls.Wait()
		}
	})
}

func (d *dedupWorkload) send(c *client, producer *stele.Producer, q *idRequest) {
	var at stele.Position
	var duplicate bool
	effect := c.effectOf(c.call(func(ctx context.Context) (err error) {
		at, duplicate, err = producer.ProduceOnce(ctx, d.topic, q.id, stele.Record{Key: q.key, Value: []byte(q.id)})
		return err
	}))
	d.record(func() {
		switch effect {
		case excluded:
			q.calls--
		case happened:
			q.positions = append(q.positions, at)
			if !duplicate {
				q.firsts++
			}
			d.completed.Add(1)
		}
	})
}

func (d *dedupWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, d.topic)
	if err != nil {
		return err
	}
	if d.p.clocks.excess >= programWindow {
		return d.inspect(func() error { return d.checkPositions(logs[0]) })
	}
	stored, err := logs[0].positions()
	if err != nil {
		return err
	}
	return d.inspect(func() error {
		for _, q := range d.requests {
			at, found := stored[q.id]
			delete(stored, q.id)
			misplaced := slices.ContainsFunc(q.positions, func(p stele.Position) bool { return !found || p != at })
			if misplaced || found && q.calls == 0 || q.firsts > 1 {
				return fmt.Errorf("request %+v is at %v (stored: %v)", *q, at, found)
			}
		}
		for id, at := range stored {
			return fmt.Errorf("%q at %v was not written to this topic", id, at)
		}
		return nil
	})
}

// checkPositions checks only that each returned position holds its record.
func (d *dedupWorkload) checkPositions(log topicLog) error {
	for _, q := range d.requests {
		for _, at := range q.positions {
			if values := log[at.Partition]; int(at.Offset) >= len(values) || values[at.Offset] != q.id {
				return fmt.Errorf("request %+v is not at %v", *q, at)
			}
		}
	}
	return nil
}

// probeDedup writes IDs through one node and repeats them through another.
func (r *round) probeDedup() {
	for range 4 {
		id, first, second := r.app.newValue(plainValue), r.caller(), r.caller()
		tp := stele.TopicPartition{Topic: "orders", Partition: topic.PartitionOf([]byte(id), r.topics["orders"].Partitions)}
		send := func(i int) (at stele.Position, ok bool) {
			r.app.mu.Lock()
			producer := r.app.producers[i]
			r.app.mu.Unlock()
			ok = r.expect(uses(i, tp), 0, fmt.Sprintf("node %d sends %s to %s", i, id, r.describe(tp)), func(ctx context.Context) (err error) {
				at, _, err = producer.ProduceOnce(ctx, tp.Topic, id, stele.Record{Value: []byte(id)})
				return err
			})
			return at, ok
		}
		r.wg.Go(func() {
			if at, ok := send(first); ok {
				r.app.acknowledge(tp.Topic, id)
				if again, ok := send(second); ok && again != at {
					r.fail(r.name, "%s is at %v and at %v", id, at, again)
				}
			}
		})
	}
}
