package wire

import (
	"encoding/hex"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func sampleAwait() []byte {
	return EncodeAwait(Address{Incarnation: storage.Incarnation{7}, Partition: 3}, 258, 1500*time.Millisecond)
}

func TestAwaitFormat(t *testing.T) {
	want, err := os.ReadFile("testdata/await-v1.hex")
	require.NoError(t, err)
	require.Equal(t, strings.TrimSpace(string(want)), hex.EncodeToString(sampleAwait()))
}

func FuzzAwait(f *testing.F) {
	f.Add(sampleAwait()[AddressSize:])
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, body []byte) {
		offset, wait, err := DecodeAwait(body)
		require.Equal(t, len(body) == 12, err == nil)
		if err == nil {
			require.Equal(t, body, EncodeAwait(Address{}, offset, wait)[AddressSize:])
		}
	})
}
