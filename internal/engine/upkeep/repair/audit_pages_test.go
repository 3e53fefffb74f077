package repair

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

func TestCollectSumsReadsEveryPage(t *testing.T) {
	for _, n := range []storage.Index{1, wire.MaxSums, wire.MaxSums + 1, 2*wire.MaxSums + 7} {
		var remote local.Sums
		for i := range n {
			remote.Note(storage.SegmentSum{First: 2*i + 2, Last: 2*i + 3})
		}
		got, err := collectSums(2, 2*n, func(first storage.Index) ([]storage.SegmentSum, error) {
			all := remote.From(first, 0)
			return all[:min(len(all), wire.MaxSums)], nil
		})
		require.NoError(t, err)
		require.Equal(t, remote.From(0, 0), got)
	}
}
