package archive

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	sampleTakeover = takeover{activity{"h", 300, 7}, time.Second, 1, true}
	sampleVerdict  = verdict{true, "a", "b", "c"}
)

func TestGoldenAutoFormats(t *testing.T) {
	got := fmt.Sprintf("%s\n%s %x\n%s %x\n", signKey("123456789", 7), takeoverKey, sampleTakeover.encode(), verdictKey, sampleVerdict.encode())
	want, err := os.ReadFile("testdata/auto-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), got, "a changed format needs a new version")
}

func FuzzAutoFormats(f *testing.F) {
	f.Add(sampleTakeover.encode())
	f.Add(sampleVerdict.encode())
	f.Fuzz(func(t *testing.T, text string) {
		if progress, err := decodeTakeover(text); err == nil {
			again, err := decodeTakeover(progress.encode())
			require.NoError(t, err)
			require.Equal(t, progress, again)
		}
		if v, err := decodeVerdict(text); err == nil {
			again, err := decodeVerdict(v.encode())
			require.NoError(t, err)
			require.Equal(t, v, again)
		}
	})
}
