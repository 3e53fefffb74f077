//go:build integration

package service

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/topic/kv"
)

const (
	// slowStart is how long a newcomer takes to get going. Records expire in steps of up to 10 s, so it sees one.
	slowStart = 12 * time.Second
	// current is the greatest age of the latest record of a newcomer that keeps up.
	current = 5 * time.Second
	// pastID is the ID in the orders that no request has written.
	pastID = -1
)

// newcomers read what an aged cluster has, with default settings. Their requests ask whether they keep up.
var newcomers = []workload{
	{feature: "new-group-fails", chance: 0.5, open: newcomer("new-group-fails", failingOnce), share: 0.1},
	{feature: "new-group-retries", chance: 0.4, open: newcomer("new-group-retries", retrying), share: 0.1},
	{feature: "new-group-warms-up", chance: 0.4, open: newcomer("new-group-warms-up", warmingUp), share: 0.1},
	{feature: "new-cursor", chance: 0.5, open: newcomer("new-cursor", resuming), share: 0.1},
	{feature: "new-view", chance: 0.3, open: newcomer("new-view", viewing), share: 0.1},
	{feature: "new-follower", chance: 0.3, open: following, share: 0.1},
}

// drawNewcomers has random numbers of its own, so that a seed's other choices do not depend on its age.
func drawNewcomers(seed uint64) (drawn []workload) {
	random := rand.New(rand.NewPCG(seed, 1000))
	for _, w := range newcomers {
		if random.Float64() < w.chance {
			drawn = append(drawn, w)
		}
	}
	return drawn
}

// live gives the cluster its past. The service's orders and its store are part of that past.
func (c *cluster) live() {
	aged.Live(c.t, c.Cluster, aged.Config{Topics: []aged.Topic{{
		Name:       "orders",
		Partitions: c.partitions,
		Value:      func(int) []byte { return valueOf(pastID, 8) },
	}}})
}

// An arrival is the state of a newcomer in one process. It outlasts the newcomer's errors.
type arrival struct {
	*process
	group  string // no other machine shares it, so that this process gets all records
	began  time.Time
	cursor stele.Cursor              // saved before its first record
	latest atomic.Pointer[time.Time] // the timestamp of the newest record that it has handled
}

// newcomer returns a workload that calls read again after each error.
func newcomer(feature string, read func(*arrival) error) func(*process) (handler, error) {
	return func(p *process) (handler, error) {
		a := &arrival{
			process: p,
			group:   fmt.Sprint(feature, "-", p.machine),
			began:   time.Now(),
		}
		a.latest.Store(new(a.began.Add(slowStart))) // it is not behind while it starts
		p.inBackground(feature, func() error { return read(a) })

		return func(context.Context, int) error {
			if behind := time.Since(*a.latest.Load()); behind > current {
				return fmt.Errorf("%s is %v behind", feature, behind)
			}
			return nil
		}, nil
	}
}

func (a *arrival) handle(written time.Time) {
	if written.After(*a.latest.Load()) {
		a.latest.Store(&written)
	}
}

// untilStarted returns what is left of the slow start.
func (a *arrival) untilStarted() time.Duration { return time.Until(a.began.Add(slowStart)) }

func (a *arrival) awaitStart() {
	select {
	case <-time.After(a.untilStarted()):
	case <-a.ctx.Done():
	}
}

var errDatabaseDown = errors.New("the database is down")

// consume runs a consumer whose handler fails during the slow start. ready is called before the consumer runs.
func (a *arrival) consume(cfg stele.ConsumerConfig, ready func()) error {
	cfg.Group = a.group
	cfg.Topics = []string{aged.Grown}
	consumer, err := a.node.NewConsumer(a.ctx, cfg)
	if err != nil {
		return err
	}
	defer consumer.Close(a.ctx)

	ready()
	return consumer.Run(a.ctx, func(_ context.Context, record stele.ConsumerRecord) error {
		if a.untilStarted() > 0 {
			return errDatabaseDown
		}

		// The added partitions lose no records, so they would hide a consumer that is stuck in the others.
		if record.Partition == 0 {
			a.handle(record.Timestamp)
		}
		return nil
	})
}

// failingOnce ends at its first record, and starts again when the database is back.
func failingOnce(a *arrival) error {
	if err := a.consume(stele.ConsumerConfig{}, func() {}); !errors.Is(err, errDatabaseDown) {
		return err
	}

	a.awaitStart()
	return a.consume(stele.ConsumerConfig{}, func() {})
}

// retrying retries its first records, as the manual's first group does.
func retrying(a *arrival) error {
	return a.consume(stele.ConsumerConfig{DeadLetter: "receipts", MaxAttempts: 100}, func() {})
}

// warmingUp joins its group long before it consumes.
func warmingUp(a *arrival) error { return a.consume(stele.ConsumerConfig{}, a.awaitStart) }

// resuming continues from a cursor that it has saved before its first record.
func resuming(a *arrival) error {
	cfg := stele.TopicReaderConfig{Topics: []string{aged.Grown}}
	if a.cursor == "" {
		first, err := a.node.NewTopicReader(a.ctx, cfg)
		if err != nil {
			return err
		}
		a.cursor = first.Cursor()
		first.Close()
	}

	a.awaitStart()
	cfg.Cursor = a.cursor
	return a.readAll(cfg)
}

// viewing builds a view of the compacted topic.
func viewing(a *arrival) error {
	return a.readAll(stele.TopicReaderConfig{Topics: []string{aged.Compacted}})
}

func (a *arrival) readAll(cfg stele.TopicReaderConfig) error {
	reader, err := a.node.NewTopicReader(a.ctx, cfg)
	if err != nil {
		return err
	}
	defer reader.Close()

	for record, err := range reader.Records(a.ctx) {
		if err != nil {
			return err
		}
		a.handle(record.Timestamp)
	}
	return nil
}

// following keeps a copy of the store. A request succeeds once the copy has caught up.
func following(p *process) (handler, error) {
	store, err := kv.Open(p.ctx, p.node, aged.Store, kv.Config{})
	if err != nil {
		return nil, err
	}

	var loaded atomic.Bool
	p.inBackground("new-follower", func() error {
		defer loaded.Store(false)

		for change, err := range store.Follow(p.ctx, "") {
			if err != nil {
				return err
			}
			if change.CaughtUp {
				loaded.Store(true)
			}
		}
		return nil
	})

	return func(context.Context, int) error {
		if !loaded.Load() {
			return errors.New("the copy of the store is not loaded")
		}
		return nil
	}, nil
}
