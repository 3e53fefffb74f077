//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
)

// overloadTopic is apart from the topic of the other modes, because calls with unknown outcomes write to it.
const overloadTopic = "overload"

// loadFactors are the offered loads, as multiples of the capacity.
var loadFactors = []float64{0.5, 1, 2, 3, 5}

// A point is the result of one offered load. Its rates are calls per second.
type point struct {
	Factor    float64 `json:"load"`
	Offered   float64 `json:"offered_per_s"`
	Succeeded float64 `json:"succeeded_per_s"`
	Shed      float64 `json:"shed_per_s"`
	Failed    float64 `json:"failed_per_s"`
}

// callers makes blocking calls through one producer, and counts their results.
type callers struct {
	cell
	producer *stele.Producer
	value    []byte
	running  sync.WaitGroup

	offered, succeeded, shed, failed atomic.Int64
	unknown                          atomic.Int64 // part of failed
}

// overload measures successful calls against the offered load.
func overload(ctx context.Context, c cell, k *cluster) (result, error) {
	via := k.members[0]
	_, err := via.node.CreateTopic(ctx, overloadTopic, stele.TopicConfig{
		Partitions: uint32(c.Partitions),
		Replicas:   uint32(c.Nodes),
	})
	if err != nil {
		return result{}, err
	}

	all := &callers{
		cell:     c,
		producer: via.producer,
		value:    newValue(c.ValueSize),
	}
	for range c.Partitions {
		all.call(ctx) // waits for the partition's first leader
	}

	r := result{cell: c}
	r.RecordsPerS = all.measure(ctx, c.deadline, func(until context.Context) { all.callInLoops(ctx, until) }).Succeeded
	for _, factor := range loadFactors {
		p := all.measure(ctx, 3*c.deadline, func(until context.Context) { all.callAtRate(ctx, until, factor*r.RecordsPerS) })
		p.Factor = factor
		r.Curve = append(r.Curve, p)
	}

	r.ReadBack, err = all.checkStored(ctx, via.node)
	return r, err
}

func (c *callers) call(ctx context.Context) {
	partition := uint32(c.offered.Add(1) % int64(c.Partitions))
	_, err := c.producer.ProduceTo(ctx, overloadTopic, partition, stele.Record{Value: c.value})

	switch {
	case err == nil:
		c.succeeded.Add(1)
	case stele.OutcomeOf(err) == stele.OutcomeUnknown:
		c.failed.Add(1)
		c.unknown.Add(1)
	case errors.Is(err, stele.ErrOverloaded):
		c.shed.Add(1)
	default:
		c.failed.Add(1)
	}
}

// callInLoops starts callers that have no deadline and wait for each result.
func (c *callers) callInLoops(ctx, until context.Context) {
	for range c.Inflight {
		c.running.Go(func() {
			for until.Err() == nil {
				c.call(ctx)
			}
		})
	}
}

// callAtRate starts calls with deadlines at a rate per second, whatever becomes of the earlier ones.
func (c *callers) callAtRate(ctx, until context.Context, rate float64) {
	began := time.Now()
	for started := 0.0; until.Err() == nil; pause(until, time.Millisecond) {
		// A generator that has fallen behind skips calls, so that it cannot use up the machine's memory.
		due := time.Since(began).Seconds() * rate
		for started = max(started, due-rate/4); started < due; started++ {
			c.running.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, c.deadline)
				defer cancel()
				c.call(ctx)
			})
		}
	}
}

// measure runs a load, and returns its rates after a warm-up.
func (c *callers) measure(ctx context.Context, warmUp time.Duration, load func(until context.Context)) point {
	until, stop := context.WithCancel(ctx)
	defer c.running.Wait()
	defer stop()
	c.running.Go(func() { load(until) })
	pause(ctx, warmUp)

	began := time.Now()
	offered := c.offered.Load()
	succeeded := c.succeeded.Load()
	shed := c.shed.Load()
	failed := c.failed.Load()
	pause(ctx, c.duration)

	seconds := time.Since(began).Seconds()
	return point{
		Offered:   float64(c.offered.Load()-offered) / seconds,
		Succeeded: float64(c.succeeded.Load()-succeeded) / seconds,
		Shed:      float64(c.shed.Load()-shed) / seconds,
		Failed:    float64(c.failed.Load()-failed) / seconds,
	}
}

// checkStored returns the number of records in the topic, and an error unless the calls' outcomes explain it.
func (c *callers) checkStored(ctx context.Context, node *stele.Node) (uint64, error) {
	ranges, err := node.Offsets(ctx, overloadTopic)
	if err != nil {
		return 0, err
	}

	var stored int64
	for _, r := range ranges {
		stored += int64(r.End)
	}

	succeeded := c.succeeded.Load()
	unknown := c.unknown.Load()
	if stored < succeeded || stored > succeeded+unknown {
		return 0, fmt.Errorf("%d calls succeeded and %d had unknown outcomes, but %d records are stored", succeeded, unknown, stored)
	}
	return uint64(stored), nil
}
