package topic

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

// MetadataDigests returns how many digests of the metadata log are in memory.
func (m *Manager) MetadataDigests() int { return len(m.metadata().sums.from(0, 0)) }

func TestCollectSumsReadsEveryPage(t *testing.T) {
	for _, n := range []storage.Index{1, maxSums, maxSums + 1, 2*maxSums + 7} {
		var remote sums
		for i := range n {
			remote.note(storage.SegmentSum{First: 2*i + 2, Last: 2*i + 3})
		}
		got, err := collectSums(2, 2*n, func(first storage.Index) ([]storage.SegmentSum, error) {
			all := remote.from(first, 0)
			return all[:min(len(all), maxSums)], nil
		})
		require.NoError(t, err)
		require.Equal(t, remote.from(0, 0), got)
	}
}
