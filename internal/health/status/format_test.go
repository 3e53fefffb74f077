package status

import (
	_ "embed"
	"testing"

	"github.com/stretchr/testify/require"
)

//go:embed testdata/report-v1.golden
var golden []byte

func reencode(t *testing.T, b []byte) []byte {
	r, err := Decode(b)
	require.NoError(t, err)
	b, err = r.Encode()
	require.NoError(t, err)
	return b
}

func TestGolden(t *testing.T) {
	require.Equal(t, string(golden), string(reencode(t, golden)))
	for _, bad := range [][]byte{nil, []byte("\x02{}"), golden[:len(golden)-1]} {
		_, err := Decode(bad)
		require.Error(t, err)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(golden)
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, err := Decode(b); err == nil {
			b = reencode(t, b)
			require.Equal(t, b, reencode(t, b))
		}
	})
}
