//go:build integration

package e2e

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

const (
	fullPartitions = 4
	fullReserve    = 4 << 20
	fullRecord     = 32 << 10
)

// fullZones is a cluster whose writers have filled a node in each of the zones a, b and c, and keep retrying.
type fullZones struct {
	*testcluster.Cluster
	acked [fullPartitions]atomic.Int64
}

// withFullZones runs test with equal disks, and with one that is so small that its replicas fall behind.
func withFullZones(t *testing.T, test func(*fullZones)) {
	t.Run("equal disks", func(t *testing.T) { fillZones(t, []int64{4 << 20, 4 << 20, 4 << 20}, test) })
	t.Run("a small disk", func(t *testing.T) {
		longtest.Skip(t)
		fillZones(t, []int64{6 << 20, 6 << 20, 2 << 20}, test)
	})
}

// fillZones gives the nodes that many bytes above the reserve, and runs test once writes fail.
func fillZones(t *testing.T, capacities []int64, test func(*fullZones)) {
	config := func(cfg *stele.Config) {
		cfg.Tick = 100 * time.Millisecond
		cfg.DiskReserve = fullReserve
		cfg.JournalBytes = 256 << 10
		cfg.Transport = pacedTransport{cfg.Transport}
	}
	testcluster.Run(t, testcluster.Options{Config: config, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		z := &fullZones{Cluster: c}
		for i, zone := range "abc" {
			z.startIn(i, zone)
		}
		c.WaitReady()
		c.Sleep(10 * time.Second) // for the cluster version and the ballast
		c.MustCreate(0, "orders", fullPartitions)
		for i, capacity := range capacities {
			c.Fill(i, fullReserve+capacity-c.Node(i).Status().Disk.Ballast)
		}

		var writers sync.WaitGroup
		defer writers.Wait()
		ctx, stop := context.WithCancel(c.T.Context())
		defer stop()
		for partition := range uint32(fullPartitions) {
			p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
			require.NoError(c.T, err)
			writers.Go(func() { z.write(ctx, p, partition) })
		}

		c.Sleep(time.Minute)
		require.Zero(c.T, z.writable())
		test(z)
	})
}

// A pacedTransport receives the size of the reserve in a second, which is the most that Config.DiskReserve allows.
// In virtual time, a catch-up would otherwise be instant, and fill a disk between two checks of its free space.
type pacedTransport struct{ transport.Transport }

func (t pacedTransport) Start(id transport.Identity, h transport.Handler) error {
	return t.Transport.Start(id, pacedHandler{Handler: h, busy: make(chan struct{}, 1)})
}

type pacedHandler struct {
	transport.Handler
	busy chan struct{} // not a mutex, which would stop virtual time
}

func (h pacedHandler) HandleFrame(from transport.Peer, class transport.Class, frame []byte) {
	if len(frame) >= fullRecord {
		h.busy <- struct{}{}
		time.Sleep(time.Duration(len(frame)) * time.Second / fullReserve)
		<-h.busy
	}
	h.Handler.HandleFrame(from, class, frame)
}

func (z *fullZones) startIn(i int, zone rune) {
	z.StartWith(i, func(cfg *stele.Config) { cfg.Zone = string(zone) })
}

func (z *fullZones) write(ctx context.Context, p *stele.Producer, partition uint32) {
	value := make([]byte, fullRecord)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	for testcluster.SleepIn(ctx, time.Second) {
		call, cancel := context.WithTimeout(ctx, 2*time.Second)
		if _, err := p.ProduceTo(call, "orders", partition, stele.Record{Value: value}); err == nil {
			z.acked[partition].Add(1)
		}
		cancel()
	}
}

// writable returns the number of partitions that take a write within ten seconds.
func (z *fullZones) writable() (count int) {
	var before [fullPartitions]int64
	for i := range before {
		before[i] = z.acked[i].Load()
	}

	z.Sleep(10 * time.Second)
	for i := range before {
		if z.acked[i].Load() > before[i] {
			count++
		}
	}
	return count
}

// Property: S6
func TestWritesReturnOnceAMajorityHasRoom(t *testing.T) {
	for name, steps := range map[string][]string{
		"one and then two":  {"a", "bc"},
		"two of three":      {"c", "b"},
		"a zone gets twice": {"b", "b", "a"},
	} {
		t.Run(name, func(t *testing.T) {
			longtest.Skip(t)
			withFullZones(t, func(z *fullZones) {
				for _, zones := range steps {
					for _, zone := range zones {
						z.startIn(z.Add(), zone)
					}
					z.Sleep(time.Minute)
				}

				z.Sleep(time.Minute)
				require.Equal(z.T, fullPartitions, z.writable())
				for i := range uint32(fullPartitions) {
					acked := int(z.acked[i].Load())
					stored := z.ReadAll(z.T.Context(), 3, stele.TopicPartition{Topic: "orders", Partition: i})
					require.GreaterOrEqual(z.T, len(stored), acked)
				}
			})
		})
	}
}

// Property: S6
func TestTrimmingWorksWhenOnlyTheLeaderHasRoom(t *testing.T) {
	longtest.SkipSlow(t)
	withFullZones(t, func(z *fullZones) {
		z.startIn(z.Add(), 'a')
		z.Sleep(time.Minute)

		ctx, cancel := context.WithTimeout(z.T.Context(), 10*time.Second)
		defer cancel()
		for i := range uint32(fullPartitions) {
			at := stele.TopicPartition{Topic: "orders", Partition: i}
			require.NoError(z.T, z.Node(0).DeleteRecords(ctx, at, stele.Offset(z.acked[i].Load())))
		}

		for tries := 0; z.writable() < fullPartitions; tries++ {
			require.Less(z.T, tries, 6, "writes do not return")
		}
	})
}

// A trim cannot help that follower, which has no room for the entries before it.
//
// Property: S6
func TestANewNodeFreesAFollowerThatHasFallenBehind(t *testing.T) {
	longtest.Skip(t)
	fillZones(t, []int64{6 << 20, 6 << 20, 2 << 20}, func(z *fullZones) {
		z.startIn(z.Add(), 'c')
		z.Eventually(func() bool { return !z.Node(2).Status().Disk.Full }, "the small disk has room")
	})
}
