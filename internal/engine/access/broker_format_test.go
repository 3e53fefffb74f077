package access

import (
	_ "embed"
	"testing"

	"github.com/stretchr/testify/require"
)

//go:embed testdata/report-v1.golden
var golden []byte

func TestFormat(t *testing.T) {
	want := Report{Addr: "a:9092", Leads: []Lead{{2, 1}, {300, 7}}}
	require.Equal(t, golden, want.Encode())
	got, err := DecodeReport(golden)
	require.NoError(t, err)
	require.Equal(t, want, got)
	for n := range golden {
		_, err := DecodeReport(golden[:n])
		require.Error(t, err, "%d bytes", n)
	}
}

func FuzzFormat(f *testing.F) {
	f.Add(golden)
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := DecodeReport(b); err == nil {
			require.Equal(t, b, r.Encode())
		}
	})
}
