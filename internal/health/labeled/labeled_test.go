package labeled

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestKeysBeyondTheBoundAreSummed(t *testing.T) {
	var counters Set[int]
	gauges := map[Key]uint64{}
	key := func(i int) Key { return Key{"t", fmt.Sprint(i)} }
	for i := range Max + 3 {
		*counters.Get(key(i))++
		gauges[key(i)] = uint64(i)
	}
	*counters.Get(key(0))++
	all := counters.All()
	require.Len(t, all, Max+1)
	require.Equal(t, []int{2, 3}, []int{*all[key(0)], *all[Other]})

	gauges = Largest(gauges, func(v uint64) uint64 { return v }, func(a, b uint64) uint64 { return a + b })
	require.Len(t, gauges, Max+1)
	require.Equal(t, []uint64{0 + 1 + 2, Max + 2}, []uint64{gauges[Other], gauges[key(Max+2)]})
}

func TestCountersEndWithTheirSubjectAndFreeTheirPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		deleted := ""
		counters := Set[int]{Deleted: func(topic string) bool { return topic == deleted }}
		key := func(i int) Key { return Key{fmt.Sprint(i), "q"} }
		releases := make([]func(), Max)
		for i := range releases {
			_, releases[i] = counters.Use(key(i))
		}
		counters.Get(key(Max))
		require.Contains(t, counters.All(), Other)

		// The place is freed without a scrape.
		deleted = "0"
		releases[0]()
		time.Sleep(pruneEvery)
		require.NotSame(t, counters.Get(Other), counters.Get(key(Max)))
		require.NotContains(t, counters.All(), key(0))

		releases[1]()
		releases[2]()
		counters.End(func(k Key) bool { return k == key(2) || k == key(3) })
		require.NotContains(t, counters.All(), key(2))

		time.Sleep(Linger - 1)
		require.Contains(t, counters.All(), key(1))
		time.Sleep(time.Nanosecond)
		require.Len(t, counters.All(), Max-3, "only those in use stay, however idle")
	})
}

// A consumer that runs every hour may finish between two scrapes. From zero, its counter would never seem to rise.
func TestIdleCounterResumesUnlessItsPlaceWasNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var counters Set[int]
		hourly := Key{"t", "hourly"}
		*counters.Get(hourly) += 5

		time.Sleep(time.Hour)
		require.Empty(t, counters.All())
		require.Equal(t, 5, *counters.Get(hourly))
		require.Contains(t, counters.All(), hourly)

		time.Sleep(time.Hour)
		for i := range Max {
			counters.Get(Key{"t", fmt.Sprint(i)})
		}
		require.Len(t, counters.All(), Max)
		require.NotContains(t, counters.All(), Other)
	})
}
