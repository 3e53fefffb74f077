package topic_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// ledger records the results of producers and the records that readers saw.
type ledger struct {
	mu    sync.Mutex
	acked map[topic.Position]string
	shown map[topic.Position]string
	errs  []error
}

func (l *ledger) ack(at topic.Position, value string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if was, ok := l.acked[at]; ok {
		l.errs = append(l.errs, fmt.Errorf("%v was acknowledged for %q and %q", at, was, value))
	}
	l.acked[at] = value
}

// show records a read, and checks that it never changes.
func (l *ledger) show(at topic.Position, value string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if was, ok := l.shown[at]; ok && was != value {
		l.errs = append(l.errs, fmt.Errorf("%v was %q and then %q", at, was, value))
	}
	l.shown[at] = value
}

func (l *ledger) fail(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errs = append(l.errs, fmt.Errorf(format, args...))
}

// chaos runs load on every node while nodes fail.
type chaos struct {
	*rig.Cluster
	ledger
	partitions int
	stop       context.CancelFunc
	ctx        context.Context
	work       sync.WaitGroup
	made       int // producers
}

func newChaos(t *testing.T, seed uint64) *chaos { return newChaosWith(t, seed, func(*topic.Config) {}) }

func newChaosWith(t *testing.T, seed uint64, config func(*topic.Config)) *chaos {
	x := &chaos{Cluster: rig.New(t, 3, seed), partitions: 2}
	x.acked, x.shown = map[topic.Position]string{}, map[topic.Position]string{}
	x.Config = func(cfg *topic.Config) {
		cfg.CallTimeout, cfg.FetchWait = 2*time.Second, time.Second
		config(cfg)
	}
	x.ctx, x.stop = context.WithCancel(t.Context())
	x.StartAll()
	x.Create("orders", uint32(x.partitions))
	return x
}

// load starts producers and a reader that run until the node stops.
func (x *chaos) load(n *rig.Node, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, uint64(x.made)))
	for part := range uint32(x.partitions) {
		x.made++
		p := rig.NewProducer(x.T, n, topic.ProducerConfig{MaxInFlight: 1 + rng.IntN(5), Codec: topic.Codec(rng.IntN(3)), MaxBatchBytes: 1 << (10 + rng.IntN(4))})
		who, pace := x.made, time.Duration(1+rng.IntN(20))*time.Millisecond
		x.work.Go(func() { x.produce(p, who, part, pace) })
		x.work.Go(func() { x.read(n, part) })
	}
}

// produce appends numbered records without waiting for each, in their order.
func (x *chaos) produce(p *topic.Producer, who int, partition uint32, pace time.Duration) {
	defer p.Close(x.ctx)
	window := make(chan struct{}, 32)
	var last atomic.Int64 // the last record with a result
	for i := 0; x.ctx.Err() == nil; i++ {
		value := fmt.Sprintf("%d/%d", who, i)
		select {
		case window <- struct{}{}:
		case <-x.ctx.Done():
			return
		}
		ended := make(chan bool, 1)
		var returned atomic.Bool
		// Use one key, so that a producer's records are ordered in one partition.
		p.ProduceAsync(x.ctx, "orders", topic.Record{Key: rig.KeyFor(partition, x.partitions), Value: []byte(value)}, func(at topic.Position, err error) {
			<-window
			// A record that is not accepted, or whose ctx ends, is reported at once.
			if inOrder := (err == nil || returned.Load()) && x.ctx.Err() == nil && !errors.Is(err, topic.ErrClosed); inOrder {
				if before := last.Swap(int64(i)); int64(i) < before {
					x.fail("the callback of %q (%v) came after that of %d", value, err, before)
				}
			}
			switch {
			case err == nil:
				x.ack(at, value)
			case errors.Is(err, topic.ErrClosed):
				ended <- true
			default:
				if err := outcomes(err); err != nil {
					x.fail("produce: %v", err)
				}
			}
		})
		returned.Store(true)
		select {
		case <-ended:
			return
		default:
			rig.Pass(pace)
		}
	}
}

func outcomes(err error) error {
	n := 0
	for _, o := range []error{raftlog.ErrRetry, raftlog.ErrRefused, raftlog.ErrOutcomeUnknown} {
		if errors.Is(err, o) {
			n++
		}
	}
	if n != 1 {
		return fmt.Errorf("%w has %d outcomes", err, n)
	}
	return nil
}

// read follows a partition in one session.
func (x *chaos) read(n *rig.Node, partition uint32) {
	r, err := n.Topics.NewReader(x.ctx, topic.TopicPartition{Topic: "orders", Partition: partition}, topic.FromStart())
	if err != nil {
		return
	}
	defer r.Close()
	next, seen := r.Offset(), r.HighWatermark()
	for {
		v, err := r.Fetch(x.ctx, 1<<12)
		if err != nil {
			if x.ctx.Err() == nil && !errors.Is(err, topic.ErrClosed) {
				x.fail("read: %v", err)
			}
			return
		}
		if hw := r.HighWatermark(); hw < seen {
			x.fail("the high watermark went from %d to %d", seen, hw)
		} else {
			seen = hw
		}
		for v.Next() {
			if v.Offset() != next {
				x.fail("offset %d after %d", v.Offset(), next-1)
			}
			x.show(topic.Position{Partition: partition, Offset: v.Offset()}, string(v.Record().Value))
			next = v.Offset() + 1
		}
		if next > seen {
			x.fail("offset %d above the high watermark %d", next-1, seen)
		}
	}
}

// verify reads everything, from every node, and compares.
func (x *chaos) verify() int {
	t := x.T
	x.SetLoss(0)
	x.StartAll()
	for part := range uint32(x.partitions) {
		p := rig.NewProducer(t, x.Node(1), topic.ProducerConfig{})
		var err error
		for range 10 { // allow for elections
			if _, err = p.ProduceTo(t.Context(), "orders", part, rig.Record("last/0")); !errors.Is(err, raftlog.ErrRetry) {
				break
			}
		}
		require.NoError(t, err)
		require.NoError(t, p.Close(t.Context()))
		want := x.Node(1).Dump("orders", part)
		for _, n := range x.Running() {
			require.Equal(t, want, n.Dump("orders", part))
		}
		order := map[string]int{}
		for i, value := range want {
			who, number, _ := strings.Cut(value, "/")
			var n int
			fmt.Sscan(number, &n)
			if last, ok := order[who]; ok {
				require.Greater(t, n, last, "%s/%d at offset %d: producer %s is out of order or doubled", "orders", part, i, who)
			}
			order[who] = n
		}
		for _, checked := range []map[topic.Position]string{x.acked, x.shown} {
			for at, value := range checked {
				if at.Partition == part {
					require.Less(t, int(at.Offset), len(want), "%q at %v is lost", value, at)
					require.Equal(t, value, want[at.Offset], "%v", at)
				}
			}
		}
	}
	require.Empty(t, x.errs)
	return len(x.acked)
}

func runs(full int) uint64 {
	if longtest.Quick() {
		return uint64(max(full/5, 1))
	}
	return uint64(full)
}

// Under node failures, acknowledged records are stored once, in order and at their offsets, and
// readers never go back.
//
// Property: P1, P3, P4, P6, P7, P8, P9
func TestNodesFailUnderLoad(t *testing.T) {
	longtest.Skip(t)
	for seed := range runs(10) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				x := newChaos(t, seed)
				rng := rand.New(rand.NewPCG(seed, 3))
				x.SetLoss(0.02)
				for _, n := range x.Running() {
					x.load(n, seed)
				}
				for range 8 {
					rig.Pass(time.Duration(rng.IntN(1500)) * time.Millisecond)
					x.disturb(rng, seed)
				}
				rig.Pass(time.Duration(rng.IntN(1000)) * time.Millisecond)
				x.stop()
				x.work.Wait()
				t.Log("acknowledged:", x.verify())
			})
		})
	}
}

// disturb injects a fault into a node and then heals it.
func (x *chaos) disturb(rng *rand.Rand, seed uint64) { x.disturbAmong(rng, seed, 3) }

func (x *chaos) disturbAmong(rng *rand.Rand, seed uint64, nodes int) {
	id := raftlog.NodeID(1 + rng.IntN(nodes))
	pause := time.Duration(rng.IntN(2500)) * time.Millisecond
	survivals := []simfs.Survival{simfs.Strict, simfs.Random, simfs.Lucky, simfs.Kill}
	survival := survivals[rng.IntN(len(survivals))]
	switch rng.IntN(4) {
	case 0:
		x.Isolate(id, true)
		rig.Pass(pause)
		x.Isolate(id, false)
	case 1:
		x.CrashAll(survival, 1, 2, 3, 4)
		x.StartAll()
		for _, n := range x.Running() {
			x.load(n, seed)
		}
	case 2: // a graceful leadership transfer
		n := x.Leader("orders", uint32(rng.IntN(x.partitions)))
		require.NoError(x.T, n.Host.Close(x.T.Context()))
		x.Crash(n.ID, simfs.Kill)
		rig.Pass(pause)
		x.load(x.Start(n.ID), seed)
	default:
		x.Crash(id, survival)
		rig.Pass(pause)
		x.load(x.Start(id), seed)
	}
}
