package group_test

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// allocations returns the objects and bytes that the process allocates during f.
func allocations(f func()) (objects, bytes float64) {
	var before, after runtime.MemStats
	synctest.Wait()
	runtime.ReadMemStats(&before)
	f()
	synctest.Wait()
	runtime.ReadMemStats(&after)
	return float64(after.Mallocs - before.Mallocs), float64(after.TotalAlloc - before.TotalAlloc)
}

// Consumers join one by one, stay for two heartbeats and leave. Allocations stand for
// the work: every request and every copy of a group's state makes some.
func TestCostGrowsWithTheJob(t *testing.T) {
	type size struct{ groups, members, partitions int }
	cost := func(t *testing.T, s size) (objects, bytes float64) {
		run(t, 1, uint32(s.partitions), func(t *testing.T, f *fixture) {
			require.NoError(t, f.join(stele.ConsumerConfig{Group: "first"}).Close(f.ctx))
			objects, bytes = allocations(func() {
				var all []*stele.Consumer
				for i := range s.groups * s.members {
					all = append(all, f.join(stele.ConsumerConfig{Group: fmt.Sprint("g", i%s.groups)}))
					synctest.Wait()
				}
				time.Sleep(4 * time.Second)
				owned := 0
				for _, c := range all {
					owned += len(c.Assignment())
				}
				require.Equal(t, s.groups*s.partitions, owned)
				for _, c := range all {
					require.NoError(t, c.Close(f.ctx))
					synctest.Wait()
				}
			})
		})
		return objects, bytes
	}
	n := longtest.Pick(20, 100)
	for name, sizes := range map[string][2]size{
		"members":    {{1, n, 12}, {1, 10 * n, 12}},
		"groups":     {{n, 1, 2}, {10 * n, 1, 2}},
		"partitions": {{1, 10, n / 2}, {1, 10, 5 * n}},
	} {
		t.Run(name, func(t *testing.T) {
			objects, bytes := cost(t, sizes[0])
			moreObjects, moreBytes := cost(t, sizes[1])
			t.Logf("%.0f objects and %.0f bytes; at ten times the size, %.1f and %.1f times that", objects, bytes, moreObjects/objects, moreBytes/bytes)
			require.Less(t, moreObjects/objects, 12.0)
			require.Less(t, moreBytes/bytes, 20.0, "applying a join or leave takes some bytes per member")
		})
	}
}
