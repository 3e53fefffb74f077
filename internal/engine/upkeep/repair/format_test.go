package repair

import (
	"encoding/binary"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

var sampleRound = savedRound{
	epoch: 3,
	began: time.Unix(1_900_000_000, 0),
	logs: map[storage.ReplicaID]savedLog{
		7: {resets: 1, next: 10, sums: []storage.SegmentSum{{First: 2, Last: 9, Sum: [32]byte{1}}}},
		8: {next: finished},
	},
}

func TestFormats(t *testing.T) {
	golden, err := os.ReadFile("testdata/scrub-v1.golden")
	require.NoError(t, err)
	b := sampleRound.encode()
	require.Equal(t, string(golden), fmt.Sprintf("round %x\nrange %x\n", b, sumsRequest{2, 9}.append(nil)))

	decoded, err := decodeRound(b)
	require.NoError(t, err)
	require.Equal(t, sampleRound, decoded)

	for i := range b {
		b[i] ^= 1
		_, err := decodeRound(b)
		require.Error(t, err)
		b[i] ^= 1
	}
}

func FuzzFormats(f *testing.F) {
	b := sampleRound.encode()
	f.Add(b[:len(b)-4])
	f.Add(sumsRequest{2, 9}.append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, err := decodeSumsRequest(b); err == nil {
			require.Equal(t, b, q.append(nil))
		}
		if r, err := decodeRound(binary.LittleEndian.AppendUint32(b[:len(b):len(b)], codec.Checksum(b))); err == nil {
			again, err := decodeRound(r.encode())
			require.NoError(t, err)
			require.Equal(t, r, again)
		}
	})
}
