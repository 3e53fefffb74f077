//go:build integration

package pressure

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

// storeTopic is the topic of the store that intoStore writes to.
const storeTopic = "_stele.kv.keys"

// A steadyLoad uses 30% of the disks, which write each value twice.
type steadyLoad struct {
	diskBytes  int64 // per second
	valueBytes int
	duration   time.Duration
	leader     string // of the topic or the store's commands
}

func (l steadyLoad) interval() time.Duration {
	return time.Second * time.Duration(2*l.valueBytes) / time.Duration(l.diskBytes*3/10)
}

func (l steadyLoad) calls() int { return int(l.duration / l.interval()) }

// A sink returns a function that writes the value of a call.
type sink func(*cluster) func(ctx context.Context, id int, value []byte) error

func intoTopic(c *cluster) func(context.Context, int, []byte) error {
	p := c.producer(c.Current(), stele.ProducerConfig{})
	return func(ctx context.Context, _ int, value []byte) error {
		_, err := p.Produce(ctx, orders, stele.Record{Value: value})
		return err
	}
}

// intoStore writes a number of keys in turn.
func intoStore(keys int) sink {
	return func(c *cluster) func(context.Context, int, []byte) error {
		store, err := kv.Open(c.Ctx, c.Current(), "keys", kv.Config{HistoryBytes: 1 << 20})
		require.NoError(c, err)
		return func(ctx context.Context, id int, value []byte) error {
			_, err := store.Put(ctx, keyOf(id%keys), value)
			return err
		}
	}
}

func randomValue(id, size int) []byte {
	value := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(id), byte(id >> 8), byte(id >> 16)}).Read(value) // never fails
	return value
}

// run returns the 99th percentile of the calls' latency, and whether the log of a store was trimmed meanwhile.
func (l steadyLoad) run(t *testing.T, topic string, open sink) (p99 time.Duration, trimmed bool) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, member, 1, smallestMemory)
		write := open(c)
		require.NoError(t, write(c.Ctx, 0, nil))
		time.Sleep(5 * time.Second) // for the first elections
		c.lead(stele.TopicPartition{Topic: topic}, l.leader)
		c.limit(bottleneck{diskBytes: l.diskBytes})

		latencies := make([]time.Duration, l.calls())
		var calls sync.WaitGroup
		for id := range latencies {
			calls.Go(func() {
				began := time.Now()
				assert.NoError(t, write(c.Context(), id, randomValue(id, l.valueBytes)))
				latencies[id] = time.Since(began)
			})
			time.Sleep(l.interval())
		}
		calls.Wait()

		slices.Sort(latencies)
		p99 = latencies[len(latencies)*99/100]
		trimmed = c.trimmed()
		c.limit(bottleneck{})
	})
	return p99, trimmed
}

// lead moves a partition's leader. Where it is decides how many round trips a write takes.
func (c *cluster) lead(p stele.TopicPartition, to string) {
	require.NoError(c, c.Current().TransferLeadership(c.Ctx, p, to))
	time.Sleep(time.Second)
}

// trimmed reports whether the caller has trimmed the log of a store, which takes two snapshots.
func (c *cluster) trimmed() bool {
	return slices.ContainsFunc(c.Current().Status().Partitions, func(p stele.PartitionStatus) bool {
		return p.Topic == storeTopic && p.Partition == 0 && p.Start > 0
	})
}

func TestSnapshotsAtMostDoubleTheLatencyOfWrites(t *testing.T) {
	longtest.Skip(t)

	for name, l := range map[string]steadyLoad{
		"slow disks": {
			diskBytes:  slowDisks.diskBytes,
			valueBytes: 8000,
			duration:   time.Minute,
			leader:     member,
		},
		"cloud disks": {
			diskBytes:  125e6,
			valueBytes: 32_000,
			duration:   15 * time.Second, // the second snapshot waits for up to 10 s
			leader:     "node-1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			ofTopic, _ := l.run(t, orders, intoTopic)

			for kind, keys := range map[string]int{"growing": l.calls(), "overwritten": l.calls() / 5} {
				ofStore, trimmed := l.run(t, storeTopic, intoStore(keys))
				t.Logf("%s: p99 of %v, and %v for a topic", kind, ofStore, ofTopic)
				assert.True(t, trimmed, kind)
				assert.LessOrEqual(t, ofStore, 2*ofTopic, kind)
			}
		})
	}
}

// Each chunk takes a round trip, so small ones would make a snapshot many times as slow.
func TestDistantMembersGetFullChunks(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		const keys, valueBytes = 2000, 8000

		c := start(t, member, 1, smallestMemory)
		write := intoStore(keys)(c)
		c.limit(bottleneck{diskBytes: 125e6})
		for _, name := range []string{member, "node-1", "node-2"} {
			c.network.SetLink(name, pipenet.Link{Delay: 40 * linkDelay})
		}

		var calls sync.WaitGroup
		for id := range 2 * keys {
			calls.Go(func() { assert.NoError(t, write(c.Context(), id, randomValue(id, valueBytes))) })
			time.Sleep(5 * time.Millisecond)
		}
		calls.Wait()
		c.limit(bottleneck{})

		// The chunks fit in one segment, so the trim has deleted none. Their records include each snapshot's claim.
		partitions := c.Current().Status().Partitions
		chunks := partitions[slices.IndexFunc(partitions, func(p stele.PartitionStatus) bool {
			return p.Topic == storeTopic && p.Partition == 1
		})]
		require.Greater(t, chunks.LogBytes, int64(keys*valueBytes))
		assert.Greater(t, chunks.LogBytes/int64(chunks.HighWatermark), int64(384<<10), "bytes of an average chunk")
	})
}

// Small chunks alone would leave a snapshot far behind writers that never pause.
func TestTheLogOfASaturatedStoreIsTrimmed(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		const keys, valueBytes, callers = 1500, 8000, 64
		const stateBytes = keys*valueBytes + 1<<20 // with the history

		c := start(t, member, 1, smallestMemory)
		write := intoStore(keys)(c)
		c.limit(slowDisks)

		running := c.Within(time.Minute)
		var calls sync.WaitGroup
		for caller := range callers {
			calls.Go(func() {
				for id := caller; running.Err() == nil; id += callers {
					assert.NoError(t, write(c.Context(), id, randomValue(id, valueBytes)))
				}
			})
		}

		var peak, written int64 // in commands
		for ; running.Err() == nil; time.Sleep(100 * time.Millisecond) {
			log := c.Replica(storeTopic)
			written = int64(log.HighWatermark)
			peak = max(peak, int64(log.HighWatermark-log.Start))
		}
		calls.Wait()
		c.limit(bottleneck{})

		// The log reaches back two snapshots, and grows while the third is written. Snapshots are at least 10 s
		// apart, in which the log gets a sixth of this minute's writes.
		between := max(stateBytes, written*valueBytes/6)
		t.Logf("the log had up to %.1f times the store's bytes, of %.1f written", float64(peak*valueBytes)/stateBytes,
			float64(written*valueBytes)/stateBytes)
		assert.Less(t, peak*valueBytes, 3*between+stateBytes)
		assert.Greater(t, written*valueBytes, int64(8*stateBytes))
	})
}
