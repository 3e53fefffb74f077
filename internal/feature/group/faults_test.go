package group_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

var seeds = flag.Uint64("seeds", 1, "number of seeds for TestRandomFaults")

const faultPartitions = 4

// A history checks deliveries and commits as they happen.
type history struct {
	t *testing.T
	sync.Mutex
	processed [faultPartitions]stele.Offset // all records below it were processed
	committed [faultPartitions]stele.Offset // highest acknowledged commit
}

// work processes records until c is closed, with Run or with manual commits.
func (h *history) work(ctx context.Context, c *stele.Consumer, manual bool) {
	var err error
	if !manual {
		err = c.Run(ctx, func(_ context.Context, r stele.ConsumerRecord) error {
			h.process(r)
			return nil
		})
	}
	for err == nil || errors.Is(err, stele.ErrRevoked) {
		var records []stele.ConsumerRecord
		if records, err = c.Poll(ctx); err != nil {
			break
		}
		h.process(records...)
		if err = c.Commit(ctx); err == nil {
			h.Lock()
			for _, r := range records {
				h.committed[r.Partition] = max(h.committed[r.Partition], r.Offset+1)
			}
			h.Unlock()
		}
	}
	if ctx.Err() == nil {
		assert.ErrorIs(h.t, err, stele.ErrClosed)
	}
}

func (h *history) process(records ...stele.ConsumerRecord) {
	h.Lock()
	for _, r := range records {
		assert.LessOrEqual(h.t, r.Offset, h.processed[r.Partition], "a record was skipped")
		assert.GreaterOrEqual(h.t, r.Offset, h.committed[r.Partition], "a committed record was delivered again")
		h.processed[r.Partition] = max(h.processed[r.Partition], r.Offset+1)
	}
	h.Unlock()
	time.Sleep(70 * time.Millisecond)
}

// observe checks the stored offsets, and reports whether the group is stable and done.
func (h *history) observe(f *fixture) bool {
	h.Lock()
	floor := h.committed
	h.Unlock()
	info := f.describe()
	h.Lock()
	defer h.Unlock()
	done := !info.Rebalancing
	for i, p := range info.Partitions {
		require.GreaterOrEqual(f.t, max(p.Offset, 0), floor[i], "an offset went back")
		require.LessOrEqual(f.t, p.Offset, h.processed[i], "an unprocessed record was committed")
		h.committed[i] = max(h.committed[i], p.Offset)
		done = done && p.Offset == p.End
	}
	return done
}

// owned returns the number of partitions that the consumers own, each at most once.
func owned(t *testing.T, consumers []*stele.Consumer) int {
	synctest.Wait()
	seen := map[stele.TopicPartition]bool{}
	for _, c := range consumers {
		for _, p := range c.Assignment() {
			require.False(t, seen[p], "%v has two owners", p)
			seen[p] = true
		}
	}
	return len(seen)
}

// Property: P10, G1, G3
func TestRandomFaults(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			run(t, 3, faultPartitions, func(t *testing.T, f *fixture) { randomFaults(t, f, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func randomFaults(t *testing.T, f *fixture, rng *rand.Rand) {
	h, consumers := &history{t: t}, make([]*stele.Consumer, 3)
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	start := func(i int) {
		f.Via = i
		c, manual := f.join(stele.ConsumerConfig{SessionTimeout: time.Second, MaxPollRecords: 2}), rng.IntN(2) == 0
		consumers[i] = c
		workers.Go(func() { h.work(ctx, c, manual) })
	}
	watch := func(steps int) {
		for range steps {
			time.Sleep(20 * time.Millisecond)
			owned(t, consumers)
		}
	}
	for i := range consumers {
		start(i)
	}
	for _, fault := range rng.Perm(5) {
		f.write(12, 0, 1, 2, 3)
		watch(rng.IntN(30))
		var restart []int
		switch i := rng.IntN(3); fault {
		case 0:
			restart = []int{i}
		case 1:
			restart = []int{0, 1, 2}
		case 2:
			_ = consumers[i].Close(ctx)
			start(i)
		case 3:
			f.Partition(i)
		case 4:
			f.Partition(i)
			watch(80) // longer than a session
		}
		for _, i := range restart {
			f.Kill(i)
		}
		watch(rng.IntN(70))
		f.Heal()
		for _, i := range restart {
			f.Restart(i)
		}
		f.WaitReady()
		for _, i := range restart {
			start(i)
		}
		h.observe(f)
	}
	f.await("a stable group without lag", func() bool { return h.observe(f) && owned(t, consumers) == faultPartitions })
}
