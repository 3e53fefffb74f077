//go:build integration

package compactedmap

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
	"github.com/stelelog/stele/topic/topictest"
)

var seeds = flag.Uint64("seeds", 1, "number of fault schedules")

const (
	topic = "kv"
	keys  = 4
)

type verb int

const (
	get verb = iota
	put
	compareAndSet
)

// A call is an operation on one key, with its result.
type call struct {
	verb       verb
	old, value string
	swapped    bool
	unknown    bool
}

// step applies a call to a key's value. A call with an unknown outcome never
// returns, so the checker may place it last, where it has no visible effect.
func step(state, input, _ any) (bool, any) {
	switch c := input.(call); {
	case c.verb == get:
		return state == c.value, state
	case c.verb == put:
		return true, c.value
	case state == c.old:
		return c.swapped || c.unknown, c.value
	default:
		return !c.swapped, state
	}
}

type history struct {
	clock, swaps, compactions atomic.Int64

	mu    sync.Mutex
	byKey [keys][]porcupine.Operation
}

// perform runs and records a call, and returns the value it read or wrote.
func (h *history) perform(ctx context.Context, s *Store, key int, c call) string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	op := porcupine.Operation{Call: h.clock.Add(1)}
	var err error
	switch c.verb {
	case get:
		c.value, err = s.Get(ctx, fmt.Sprint(key))
	case put:
		err = s.Put(ctx, fmt.Sprint(key), c.value)
	case compareAndSet:
		if c.swapped, err = s.CompareAndSet(ctx, fmt.Sprint(key), c.old, c.value); c.swapped {
			h.swaps.Add(1)
		}
	}
	op.Return = h.clock.Add(1)
	if err != nil {
		if c.verb == get || stele.OutcomeOf(err) != stele.OutcomeUnknown {
			return ""
		}
		c.unknown, op.Return = true, math.MaxInt64
	}
	op.Input = c
	h.mu.Lock()
	defer h.mu.Unlock()
	h.byKey[key] = append(h.byKey[key], op)
	return c.value
}

func (h *history) client(ctx context.Context, node func() *stele.Node, rng *rand.Rand) {
	const round = 100 * time.Millisecond // clients wake together, so that their calls race
	var s *Store
	for ; ctx.Err() == nil; virtual.Sleep(time.Until(time.Now().Truncate(round).Add(round))) {
		if s == nil || s.node != node() {
			s, _ = OpenStore(ctx, node(), topic)
			continue
		}
		key := rng.IntN(keys)
		c := call{verb: compareAndSet, old: h.perform(ctx, s, key, call{verb: get})}
		if rng.IntN(4) == 0 {
			c.verb = put
		}
		if rng.IntN(3) > 0 {
			c.value = fmt.Sprint(h.clock.Add(1))
		}
		h.perform(ctx, s, key, c)
		if rng.IntN(15) == 0 && s.node.CompactTopic(ctx, topic) == nil {
			h.compactions.Add(1)
		}
	}
}

func (h *history) record(t *testing.T, seed uint64) {
	c, rng := topictest.Start(t, 3), rand.New(rand.NewPCG(seed, 0))
	_, err := c.Node(0).CreateTopic(t.Context(), topic, stele.TopicConfig{Compact: true, TombstoneAge: time.Second})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var clients sync.WaitGroup
	for i := range 6 {
		clients.Go(func() {
			h.client(ctx, func() *stele.Node { return c.Node(i % 3) }, rand.New(rand.NewPCG(seed, uint64(i+1))))
		})
	}
	pause := func() { virtual.Sleep(time.Duration(2+rng.IntN(25)) * 100 * time.Millisecond) }
	for _, fault := range rng.Perm(4) {
		pause()
		victim := rng.IntN(3)
		if fault < 2 {
			victim = c.Leader(topic, 0)
		}
		if fault%2 == 0 {
			c.Kill(victim)
			pause()
			c.Restart(victim)
		} else {
			c.Partition(victim)
			pause()
			c.Heal()
		}
	}
	c.WaitReady()
	pause()
	stop()
	clients.Wait()
}

// Property: T5, K1
func TestLinearizable(t *testing.T) {
	longtest.SkipSlow(t)
	register := porcupine.Model{Init: func() any { return "" }, Step: step}
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			var h history
			virtual.Test(t, func(t *testing.T) { h.record(t, seed) })
			t.Logf("%d swaps, %d compactions", h.swaps.Load(), h.compactions.Load())
			require.NotZero(t, h.swaps.Load())
			require.NotZero(t, h.compactions.Load())
			for key, ops := range h.byKey {
				require.True(t, porcupine.CheckOperations(register, ops), "key %d: %+v", key, ops)
			}
		})
	}
}

func TestIdleStoreForgetsDeletedKeys(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		ctx, node := t.Context(), topictest.Start(t, 1).Node(0)
		_, err := node.CreateTopic(ctx, topic, stele.TopicConfig{Compact: true, TombstoneAge: time.Second})
		require.NoError(t, err)
		s, err := OpenStore(ctx, node, topic)
		require.NoError(t, err)
		for _, want := range []string{"1", ""} {
			require.NoError(t, s.Put(ctx, "a", want))
			require.NoError(t, s.Put(ctx, "b", "2"))
			virtual.Sleep(10 * time.Second)
			got, err := s.Get(ctx, "a")
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	})
}
