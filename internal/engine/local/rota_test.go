package local

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRota(t *testing.T) {
	for size, between := range map[int]int{rotaMin: rotaMin, 10_000: 1} {
		var r Rota[bool]
		urgent := append(make([]bool, size-1), true)
		visits := func(full bool) (n int) {
			r.Pass(full, func() []bool { return urgent }, func(u bool) bool { n++; return u })
			return n
		}
		require.Equal(t, []int{size, between, between, size}, []int{visits(false), visits(false), visits(false), visits(true)})
	}
}
