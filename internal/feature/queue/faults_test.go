package queue_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

var seeds = flag.Uint64("seeds", longtest.Pick[uint64](1, 20), "number of seeds for TestFaults")

// lossy drops every seventh response of a partition's leader.
type lossy struct {
	transport.Transport
	calls atomic.Int64
}

func (l *lossy) Call(ctx context.Context, addr, method string, request []byte) ([]byte, error) {
	response, err := l.Transport.Call(ctx, addr, method, request)
	if method == "topic.request" && l.calls.Add(1)%7 == 0 {
		return nil, errors.New("response lost")
	}
	return response, err
}

const (
	faultVisibility = time.Second
	faultAttempts   = 3
)

type history struct {
	sync.Mutex
	byTask map[int][]testcluster.Lease
}

func (h *history) add(d testcluster.Lease, messages ...stele.QueueMessage) {
	h.Lock()
	defer h.Unlock()
	for _, m := range messages {
		task, _ := strconv.Atoi(string(m.Value))
		d.Attempt = m.Attempt
		h.byTask[task] = append(h.byTask[task], d)
	}
}

// run is a worker whose handler is mostly quick, and sometimes slow or panics.
func (h *history) run(ctx context.Context, node *stele.Node, q *stele.Queue, rng *rand.Rand) error {
	asked := time.Now()
	return q.Run(ctx, func(_ context.Context, m stele.QueueMessage) error {
		choice := rng.IntN(6)
		d := testcluster.Lease{Asked: asked, Received: time.Now(), MayBeAck: choice != 0}
		defer func() {
			d.Stopping = testcluster.IsStopping(node)
			h.add(d, m)
			asked = time.Now()
		}()
		if choice == 0 {
			panic("bug")
		} else if choice < 3 {
			time.Sleep(2 * faultVisibility)
		}
		return nil
	})
}

// work handles messages in random ways until the node or ctx ends.
func (h *history) work(ctx context.Context, t *testing.T, node *stele.Node, rng *rand.Rand, useRun bool) {
	q, err := node.OpenQueue(ctx, "tasks", "q")
	for err != nil {
		if ctx.Err() != nil || node.Readiness().Code == stele.Closed || !assert.NotEqual(t, stele.OutcomeRefused, stele.OutcomeOf(err), "%v", err) {
			return
		}
		time.Sleep(100 * time.Millisecond)
		q, err = node.OpenQueue(ctx, "tasks", "q")
	}
	if useRun {
		err := h.run(ctx, node, q, rng)
		assert.True(t, ctx.Err() != nil || errors.Is(err, stele.ErrClosed), "%v", err)
		return
	}
	for {
		asked := time.Now()
		messages, err := q.Receive(ctx, 1+rng.IntN(4))
		if err != nil {
			assert.True(t, ctx.Err() != nil || errors.Is(err, stele.ErrClosed), "%v", err)
			return
		}
		d := testcluster.Lease{Asked: asked, Received: time.Now()}
		time.Sleep(time.Duration(rng.IntN(1200)) * time.Millisecond)
		switch now := time.Now(); rng.IntN(6) {
		case 0:
			_ = q.Reject(ctx, messages...)
		case 1:
			d.Stopping = testcluster.IsStopping(node)
			_ = q.Nack(ctx, 200*time.Millisecond, messages...)
		case 2:
			if q.Extend(ctx, 2*time.Second, messages...) == nil {
				d.HeldUntil = now.Add(2*time.Second - time.Millisecond)
			}
		default:
			err := q.Ack(ctx, messages...)
			if err == nil {
				d.Settled, d.Acked = time.Now(), time.Since(asked) < faultVisibility-time.Millisecond
			}
			// After an expiry, the records that were not leased again are acknowledged.
			partly := errors.Is(err, stele.ErrStaleReceipt) && !strings.Contains(err.Error(), fmt.Sprintf("%d of %[1]d", len(messages)))
			d.MayBeAck = err == nil || partly || stele.OutcomeOf(err) == stele.OutcomeUnknown
		}
		h.add(d, messages...)
	}
}

func (h *history) check(f *fixture, tasks int) {
	letters, dead := f.deadLetters(), map[int]int{}
	for _, r := range letters {
		task, _ := strconv.Atoi(string(r.Value))
		dead[task]++
	}
	for task := range tasks {
		require.NoError(f, testcluster.CheckLeases(h.byTask[task], dead[task], faultAttempts), "task %d", task)
	}
	s := f.status()
	require.Equal(f, stele.QueueStatus{Config: s.Config, Acked: int64(tasks - len(letters)), DeadLettered: int64(len(letters))}, s)
}

// Property: Q1, Q2, Q3
func TestFaults(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			lose := func(cfg *stele.Config) { cfg.Transport = &lossy{Transport: cfg.Transport} }
			testcluster.Run(t, testcluster.Options{Nodes: 3 + int(seed%2), Seed: seed, Config: lose}, func(c *testcluster.Cluster) {
				runFaults(c, rand.New(rand.NewPCG(seed, 0)))
			})
		})
	}
}

func runFaults(c *testcluster.Cluster, rng *rand.Rand) {
	const partitions, each = 3, 110
	c.StartAll()
	f := newFixture(c.T, c.Node(0), stele.TopicConfig{Partitions: partitions},
		stele.QueueConfig{Visibility: faultVisibility, MaxAttempts: faultAttempts, DeadLetter: "dead"})
	for p := range partitions {
		f.produce(uint32(p), numbered(p*each, each)...)
	}
	h := history{byTask: map[int][]testcluster.Lease{}}
	ctx, stop := context.WithCancel(f.ctx)
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()
	employ := func(i int) {
		for worker := range 3 {
			node, rng := c.Node(i), rand.New(rand.NewPCG(rng.Uint64(), 0))
			workers.Go(func() { h.work(ctx, c.T, node, rng, worker == 2) })
		}
	}
	for i := range c.Size() {
		employ(i)
	}
	pause := func() { c.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond) }
	for range 6 {
		pause()
		i, fault := rng.IntN(c.Size()), rng.IntN(4)
		[]func(int){c.Isolate, c.Kill, c.PowerLoss, c.Close}[fault](i)
		pause()
		if fault == 0 {
			c.Rejoin(i)
		} else {
			c.Start(i)
			employ(i)
		}
	}
	c.WaitReady()
	f.use(c.Node(0))
	f.drained()
	stop()
	workers.Wait()
	h.check(f, partitions*each)
}
