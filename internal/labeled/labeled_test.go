package labeled

import (
	"fmt"
	"testing"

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
