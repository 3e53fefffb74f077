//go:build integration

package scalebench

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/state"
)

// leaderOf returns the node that leads partition 0 of a topic.
func (c *counted) leaderOf(topic string) int {
	leads := func(p stele.PartitionStatus) bool { return p.Topic == topic && p.Partition == 0 && p.Role.IsLeader() }
	for i := range c.Size() {
		if slices.ContainsFunc(c.Node(i).Status().Partitions, leads) {
			return i
		}
	}
	c.T.Fatalf("%s has no leader", topic)
	return 0
}

// callsEach is the number of calls that each goroutine of callTogether makes.
const callsEach = 30

// callTogether runs goroutines that each repeat a blocking call, and returns its mean duration.
// They start at different times.
func (c *counted) callTogether(goroutines int, call func(goroutine int) error) time.Duration {
	var all sync.WaitGroup
	var total atomic.Int64
	for g := range goroutines {
		all.Go(func() {
			time.Sleep(time.Duration(g) * 10 * time.Microsecond)
			began := time.Now()
			for range callsEach {
				assert.NoError(c.T, call(g))
			}
			total.Add(int64(time.Since(began)))
		})
	}
	all.Wait()
	return time.Duration(total.Load()) / time.Duration(goroutines*callsEach)
}

// requireOneRound checks that a call among many takes about as long as one alone. Little but the
// network takes virtual time, so the ratio is the number of rounds that a call waits for.
func (c *counted) requireOneRound(name string, call func(goroutine int) error) {
	require.NoError(c.T, call(0))
	alone := c.callTogether(1, call)
	rounds := float64(c.callTogether(16, call)) / float64(alone)
	c.T.Logf("%s: %.2f rounds per call", name, rounds)
	if !raceEnabled() { // which shuffles the run queue, so that a round begins before all callers have run
		assert.Less(c.T, rounds, 1.2, name)
	}
}

// openKeys opens a store on its leader, or on the node that is after others behind it.
func (c *counted) openKeys(after int) *kv.Store {
	store, err := kv.Open(c.T.Context(), c.Node(0), "keys", kv.Config{})
	require.NoError(c.T, err)
	store, err = kv.Open(c.T.Context(), c.Node((c.leaderOf(store.Topic())+after)%c.Size()), "keys", kv.Config{})
	require.NoError(c.T, err)
	_, err = store.Put(c.T.Context(), "key", make([]byte, 100))
	require.NoError(c.T, err)
	virtual.Sleep(time.Second) // for the local copy
	return store
}

// A stateless machine takes a moment for each command, in which the next batch could leave.
type stateless struct{}

func (stateless) Apply(state.Entry) (int, error) { time.Sleep(100 * time.Nanosecond); return 0, nil }
func (stateless) Snapshot() (io.WriterTo, error) { return strings.NewReader(""), nil }
func (stateless) Restore(io.Reader) error        { return nil }

func TestBlockingCallsWaitOneRound(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // with more, a round may begin while some callers are on their way back
	runCounted(t, 1, func(c *counted) {
		ctx := c.T.Context()
		for after, role := range []string{"leader", "follower"} {
			producer, err := c.Node((c.leaderOf("t") + after) % c.Size()).NewProducer(stele.ProducerConfig{})
			require.NoError(c.T, err)
			c.requireOneRound("Produce on a "+role, func(int) error { _, err := producer.Produce(ctx, "t", stele.Record{}); return err })
			store := c.openKeys(after)
			c.requireOneRound("Get on a "+role, func(int) error { _, err := store.Get(ctx, "key"); return err })
		}
		store := c.openKeys(0)
		c.requireOneRound("Put", func(g int) error { _, err := store.Put(ctx, fmt.Sprint(g), nil); return err })

		machine, err := state.Open(ctx, c.Node(0), "machine", stateless{}, state.Config{})
		require.NoError(c.T, err)
		machine, err = state.Open(ctx, c.Node(c.leaderOf(machine.Topic())), "machine", stateless{}, state.Config{})
		require.NoError(c.T, err)
		c.requireOneRound("Propose", func(int) error { _, err := machine.Propose(ctx, nil); return err })
	})
}

func TestAllocationsPerGet(t *testing.T) {
	const readers = 48
	runCounted(t, 1, func(c *counted) {
		store := c.openKeys(0)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		c.callTogether(readers, func(int) error { _, err := store.Get(c.T.Context(), "key"); return err })
		runtime.ReadMemStats(&after)
		allocs := float64(after.Mallocs-before.Mallocs) / (readers * callsEach)
		c.T.Logf("%.1f allocations per Get", allocs)
		require.Less(c.T, allocs, 30.0, "about 23, with those of the simulated network")
	})
}

func TestAStalledLocalCopyDelaysOneGet(t *testing.T) {
	runCounted(t, 1, func(c *counted) {
		writer, reader := c.openKeys(0), c.openKeys(1)
		healed := make(chan struct{})
		defer close(healed)
		c.Member((c.leaderOf(writer.Topic()) + 1) % c.Size()).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync || op.Kind == simfs.OpWrite {
				<-healed
			}
			return nil
		})
		for i, limit := range []time.Duration{2100 * time.Millisecond, 100 * time.Millisecond, time.Minute} {
			_, err := writer.Put(c.T.Context(), "key", []byte{byte(i)})
			require.NoError(c.T, err)
			ctx, cancel := context.WithTimeout(c.T.Context(), limit)
			began := time.Now()
			e, err := reader.Get(ctx, "key")
			cancel()
			require.NoError(c.T, err)
			require.Equal(c.T, []byte{byte(i)}, e.Value)
			require.True(c.T, i == 0 || time.Since(began) < 100*time.Millisecond, "call %d took %v", i, time.Since(began))
		}
	})
}
