//go:build integration

package scalebench

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

// The tests in this file guard counts that determine speed. They run in virtual time,
// so the load of the machine does not affect them.

// counted is a three-node cluster with default sizes and the topic "t".
type counted struct {
	*testcluster.Cluster
	registries []*prometheus.Registry
	producer   *stele.Producer
}

func runCounted(t *testing.T, partitions uint32, f func(*counted)) {
	const latency = 100 * time.Microsecond
	opts := testcluster.Options{Faults: transport.Faults{MinLatency: latency, MaxLatency: latency}}
	testcluster.Run(t, opts, func(cluster *testcluster.Cluster) {
		c, t := &counted{Cluster: cluster}, cluster.T
		for i := range c.Size() {
			c.registries = append(c.registries, prometheus.NewRegistry())
			c.Member(i).FS.SetDirect(true)
			cfg := c.Config(i)
			cfg.Metrics, cfg.JournalBytes, cfg.SegmentBytes = c.registries[i], 4<<20, 0
			require.NoError(t, c.OpenContext(t.Context(), i, cfg)) // without the invariant checks, which allocate
		}
		c.WaitReady()
		_, err := c.Node(0).CreateTopic(t.Context(), "t", stele.TopicConfig{Partitions: partitions})
		require.NoError(t, err)
		c.producer, err = c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		virtual.Sleep(10 * time.Second) // for the cluster version
		f(c)
	})
}

// metric sums a counter or gauge over the nodes. If label is not empty, only series with
// that label value count.
func (c *counted) metric(name, label string) (sum float64) {
	for _, r := range c.registries {
		families, err := r.Gather()
		require.NoError(c.T, err)
		for _, f := range families {
			for _, m := range f.GetMetric() {
				match := label == ""
				for _, l := range m.GetLabel() {
					match = match || l.GetValue() == label
				}
				if f.GetName() == name && match {
					sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
				}
			}
		}
	}
	return sum
}

func (c *counted) produceOnLeader() {
	for i := range c.Size() {
		if c.Node(i).Status().Partitions[0].Role.IsLeader() {
			var err error
			c.producer, err = c.Node(i).NewProducer(stele.ProducerConfig{})
			require.NoError(c.T, err)
		}
	}
}

func (c *counted) messages() float64 { return c.metric("stele_messages_total", "sent") }

// produce writes n records to each of the first partitions, one at a time per partition.
func (c *counted) produce(partitions uint32, n int, value []byte) {
	var group sync.WaitGroup
	for p := range partitions {
		group.Go(func() {
			for range n {
				if _, err := c.producer.ProduceTo(c.T.Context(), "t", p, stele.Record{Value: value}); err != nil {
					c.T.Error(err)
					return
				}
			}
		})
	}
	group.Wait()
}

func TestMessagesAndAllocationsPerEntry(t *testing.T) {
	const entries = 500
	runCounted(t, 1, func(c *counted) {
		c.produceOnLeader()
		value := make([]byte, 100)
		c.produce(1, 10, value)
		messages := c.messages()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		c.produce(1, entries, value)
		runtime.ReadMemStats(&after)
		messages, allocs := (c.messages()-messages)/entries, (after.Mallocs-before.Mallocs)/entries
		c.T.Logf("per entry: %.2f messages, %d allocations", messages, allocs)
		require.InDelta(c.T, 4.25, messages, 0.25, "an append and a response for each follower")
		require.Less(c.T, allocs, uint64(245), "about 60 are those of the simulated network and disks")
	})
}

func TestBytesWrittenPerPayloadByte(t *testing.T) {
	const records, size = 256, 64 << 10
	runCounted(t, 1, func(c *counted) {
		written := func() int64 { return c.Member(0).FS.Counts("/").BytesWritten }
		before := written()
		c.produce(1, records, make([]byte, size))
		virtual.Sleep(5 * time.Second)
		ratio := float64(written()-before) / (records * size)
		c.T.Logf("%.2f bytes written per payload byte and replica", ratio)
		require.InDelta(c.T, 2.15, ratio, 0.15, "once to the journal, once to the log")
	})
}

func TestIdlePartitionsSendNoMessages(t *testing.T) {
	const partitions = 50
	runCounted(t, partitions, func(c *counted) {
		c.produce(partitions, 1, []byte("x"))
		virtual.Sleep(5 * time.Second)
		require.GreaterOrEqual(c.T, c.metric("stele_groups_asleep", ""), 3.0*partitions)
		before := c.messages()
		virtual.Sleep(time.Minute)
		perSecond := (c.messages() - before) / 60
		c.T.Logf("%.1f messages per second", perSecond)
		require.Less(c.T, perSecond, 80.0, "the metadata group sends about 60, and an awake partition 40")
	})
}

func TestFollowersSeeTheLastCommitOfABurst(t *testing.T) {
	runCounted(t, 1, func(c *counted) {
		c.produceOnLeader()
		for burst := range 10 { // at different times between heartbeats
			c.produce(1, 20, []byte("x"))
			virtual.Sleep(2 * time.Millisecond)
			for i := range c.Size() {
				require.EqualValues(c.T, 20*(burst+1), c.Node(i).Status().Partitions[0].HighWatermark, "node %d", i)
			}
			virtual.Sleep(110 * time.Millisecond)
		}
	})
}

func TestNewPartitionsStartOnTheirPreferredLeaders(t *testing.T) {
	runCounted(t, 1, func(c *counted) {
		began := time.Now()
		created, err := c.Node(1).CreateTopic(c.T.Context(), "new", stele.TopicConfig{Partitions: 12})
		require.NoError(c.T, err)
		require.Less(c.T, time.Since(began), 100*time.Millisecond, "virtual time; an election timeout is 500 ms")
		virtual.Sleep(time.Millisecond)
		led := 0
		for i := range c.Size() {
			status := c.Node(i).Status()
			for _, p := range status.Partitions {
				if p.Topic == "new" && p.Role.IsLeader() {
					require.Equal(c.T, created.Partitions[p.Partition].Replicas[0].Node, status.Node)
					led++
				}
			}
		}
		require.Equal(c.T, 12, led)
	})
}
