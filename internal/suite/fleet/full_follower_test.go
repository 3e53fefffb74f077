//go:build integration

package fleet

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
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
