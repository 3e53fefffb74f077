package scan_test

import (
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

var seeds = flag.Uint64("seeds", 2, "number of fault schedules")

// keys is also the final number of partitions: key i is written to partition i, once that exists.
const keys = 4

// An access is a write of one key, or a read of it from a view.
type access struct {
	write bool
	value string
}

var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		a := input.(access)
		if a.write {
			return true, a.value
		}
		return state == a.value, state
	},
}

type history struct {
	clock, reads, failedReads atomic.Int64

	mu    sync.Mutex
	byKey [keys][]porcupine.Operation
}

// A site is a node's view and producer.
type site struct {
	view     *view
	producer *stele.Producer
}

func (h *history) perform(ctx context.Context, s *site, key int, write bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	op := porcupine.Operation{Call: h.clock.Add(1)}
	a := access{write: write, value: fmt.Sprint(op.Call)}
	var err error
	if write {
		_, err = s.producer.ProduceTo(ctx, "orders", uint32(key), stele.Record{Key: []byte(fmt.Sprint(key)), Value: []byte(a.value)})
	} else {
		err = s.view.WaitCaughtUp(ctx)
		a.value = s.view.get(fmt.Sprint(key))
	}
	op.Input = a
	op.Return = h.clock.Add(1)

	switch {
	case !write && err != nil:
		h.failedReads.Add(1)
		return
	case !write:
		h.reads.Add(1)
	case err != nil && stele.OutcomeOf(err) != stele.OutcomeUnknown:
		return
	case err != nil:
		op.Return = math.MaxInt64 // it may take effect at any later time
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.byKey[key] = append(h.byKey[key], op)
}

// record runs callers on three members and a client, through every fault in a random order.
func (h *history) record(f *fixture, seed uint64, compact bool) {
	f.Allow(time.Hour)
	client := f.Connect()
	var sites [4]atomic.Pointer[site]
	open := func(i int, node *stele.Node) {
		producer, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		sites[i].Store(&site{f.viewOn(node, allOrders), producer})
	}
	for i, node := range []*stele.Node{f.Node(0), f.Node(1), f.Node(2), client} {
		open(i, node)
	}

	ctx, stop := context.WithCancel(f.Ctx)
	var callers sync.WaitGroup
	defer callers.Wait()
	defer stop()
	for i := range 3 * len(sites) {
		callers.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(i+1)))
			for ctx.Err() == nil {
				h.perform(ctx, sites[i%len(sites)].Load(), rng.IntN(keys), i < len(sites))
				virtual.Sleep(time.Duration(1+rng.IntN(10)) * 20 * time.Millisecond)
			}
		})
	}

	rng := rand.New(rand.NewPCG(seed, 0))
	pause := func() { virtual.Sleep(time.Duration(5+rng.IntN(40)) * 100 * time.Millisecond) }
	restart := func(i int) {
		f.Kill(i)
		pause()
		f.Restart(i)
		f.WaitReady(i)
		open(i, f.Node(i))
	}
	faults := []func(){
		func() { restart(f.Leader("orders", 0)) },
		func() { restart(f.MetadataLeader()) },
		func() { f.Partition(f.Leader("orders", 1)) },
		func() { f.Partition(f.MetadataLeader()) },
		func() { f.CutOneWay(f.Leader("orders", 0), (f.Leader("orders", 0)+1)%3) },
		func() { f.CutClient(client, f.Leader("orders", 0)) },
	}
	if !compact {
		faults = append(faults, func() { f.OK(f.Node(0).AddPartitions(f.Ctx, "orders", keys)) })
	}
	for _, i := range rng.Perm(len(faults)) {
		faults[i]()
		pause()
		f.Heal()
		f.WaitReady()
		if compact {
			require.NoError(f, f.Node(0).CompactTopic(f.Ctx, "orders"))
		}
		pause()
	}

	for i := range sites {
		require.NoError(f, sites[i].Load().view.WaitCaughtUp(f.Within(30*time.Second)), "site %d after the faults", i)
	}
}

func TestViewsAreLinearizable(t *testing.T) {
	longtest.Skip(t)
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			var h history
			cfg := stele.TopicConfig{Partitions: 2}
			if seed%2 == 1 { // a compacted topic cannot grow
				cfg = stele.TopicConfig{Partitions: keys, Compact: true}
			}
			run(t, 3, cfg, func(_ *testing.T, f *fixture) { h.record(f, seed, cfg.Compact) })

			t.Logf("%d reads, and %d that failed", h.reads.Load(), h.failedReads.Load())
			require.NotZero(t, h.failedReads.Load(), "no fault had an effect")
			require.Greater(t, h.reads.Load(), h.failedReads.Load())

			for key, ops := range h.byKey {
				require.Equal(t, porcupine.Ok, porcupine.CheckOperationsTimeout(register, ops, time.Minute), "key %d", key)
			}
		})
	}
}
