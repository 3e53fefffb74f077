package wire

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

// Digests must be in log order.
//
// Property: S11
func FuzzSums(f *testing.F) {
	f.Add(EncodeSums(nil))
	f.Add(EncodeSums([]storage.SegmentSum{{First: 2, Last: 9, Sum: [32]byte{1}}, {First: 10, Last: 10}}))
	f.Add(EncodeSums([]storage.SegmentSum{{First: 2, Last: 9}, {First: 9, Last: 10}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		all, err := DecodeSums(b)
		if err != nil {
			return
		}
		require.Equal(t, b, append([]byte{}, EncodeSums(all)...))
		for i := 1; i < len(all); i++ {
			require.Less(t, all[i-1].Last, all[i].First)
		}
	})
}
