//go:build integration

package fleet

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// The rollout reaches the zone of the full disk last.
func TestAFullFollowerHaltsNoRolloutOntoLargerDisks(t *testing.T) {
	longtest.Skip(t)
	for _, size := range []int{300, bulkRecord} {
		t.Run(fmt.Sprint("records of ", size), func(t *testing.T) {
			run(t, options{size: 3, zones: threeZones, disposable: true, configure: smallReserve}, func(f *fleet) {
				const partitions = 3
				feature.On(f, f.first()).Create("bulk", stele.TopicConfig{Partitions: partitions})
				f.leave(f.in("c")[0], 128<<10)

				records := (3 << 19) / (size + 150)
				p, err := f.first().NewProducer(stele.ProducerConfig{})
				require.NoError(f, err)
				for i := range records {
					_, err := p.ProduceTo(f.Context(), "bulk", uint32(i%partitions), stele.Record{Value: noise(size)})
					require.NoError(f, err)
					virtual.Sleep(20 * time.Second / time.Duration(records))
				}
				require.NoError(f, p.Close(f.Context()))

				for _, zone := range threeZones {
					old := f.in(zone)[0]
					f.waitInSync(f.launchIn(zone))
					if zone == "a" {
						f.until(2*time.Minute, "it is listed", func() bool { return f.problem("no_room_in_zone").Code != "" })
					}
					f.evict(old, 0, shortGrace)
				}
				f.evictions.Wait()

				f.until(5*time.Minute, "every zone has its copies", func() bool { return f.checkCopies() == nil })
				require.Zero(f, f.problem("no_room_in_zone"))
				require.Equal(f, records, len(feature.On(f, f.first()).Read("bulk")))
				f.requireWritable("bulk")
			})
		})
	}
}

// The old replicas cannot store what the writers add once there are new nodes. Only the third new node can take over
// the last of them, and the rollout starts it once the second is in sync.
func TestFullNodesAreReplacedWhileWritersKeepTrying(t *testing.T) {
	longtest.Skip(t)
	for _, c := range []struct {
		name       string
		partitions uint32
		zones      []string // in the order of the rollout
		awaitsStop bool
	}{
		{"one partition", 1, threeZones, true},
		{"four partitions", 4, threeZones, true},
		{"the newest first, with stops that overlap", 4, []string{"c", "b", "a"}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			run(t, options{size: 3, zones: threeZones, disposable: true, configure: catchUpReserve}, func(f *fleet) {
				stopWriters := f.fillWithWriters(c.partitions)
				defer stopWriters()

				for _, zone := range c.zones {
					old := f.in(zone)[0]
					require.NoError(f, f.launchIn(zone).node().WaitInSync(f.within(2*time.Minute)))
					f.evict(old, 0, shortGrace)
					if c.awaitsStop {
						f.evictions.Wait()
					}
				}
				f.evictions.Wait()
				acked := stopWriters()

				f.until(5*time.Minute, "every zone has its copies", func() bool { return f.checkCopies() == nil })
				require.GreaterOrEqual(f, len(feature.On(f, f.first()).Read("bulk")), acked)
				f.requireWritable("bulk")
			})
		})
	}
}

// catchUpReserve is for a node that becomes full again and again while writers go on. With the smallest
// reserve, it can run out of space altogether, and then halts the rollout.
func catchUpReserve(cfg *stele.Config) {
	slowTicks(cfg)
	cfg.DiskReserve = 8 << 20
}

// fillWithWriters fills all disks with the topic "bulk". Its writers keep trying until stop, which returns the number
// of acknowledged records.
func (f *fleet) fillWithWriters(partitions uint32) (stop func() int) {
	feature.On(f, f.first()).Create("bulk", stele.TopicConfig{Partitions: partitions})
	for _, m := range f.all() {
		f.leave(m, 2<<20)
	}

	var acked atomic.Int64
	var writers sync.WaitGroup
	ctx, cancel := context.WithCancel(f.Context())
	for partition := range partitions {
		writers.Go(func() { f.keepTrying(ctx, partition, &acked) })
	}

	f.until(2*time.Minute, "all disks are full", func() bool {
		return !slices.ContainsFunc(f.all(), func(m *machine) bool { return !m.node().Status().Disk.Full })
	})
	virtual.Sleep(10 * time.Second)

	return func() int {
		cancel()
		writers.Wait()
		return int(acked.Load())
	}
}

// keepTrying writes to a partition of "bulk" through the oldest machine, until ctx ends.
func (f *fleet) keepTrying(ctx context.Context, partition uint32, acked *atomic.Int64) {
	var through *stele.Node
	var p *stele.Producer
	for testcluster.SleepIn(ctx, 400*time.Millisecond) {
		if node := f.all()[0].node(); node != through {
			next, err := node.NewProducer(stele.ProducerConfig{})
			if err != nil {
				continue // it is stopping
			}
			through = node
			p = next
		}

		call, cancel := context.WithTimeout(ctx, 2*time.Second)
		if _, err := p.ProduceTo(call, "bulk", partition, stele.Record{Value: noise(32 << 10)}); err == nil {
			acked.Add(1)
		}
		cancel()
	}
}
