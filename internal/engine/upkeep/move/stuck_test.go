package move

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"
)

const goldenProgress = "02ac020102070005030000808001"

func TestGoldenProgress(t *testing.T) {
	all := []progress{{moveID{300, 1}, phaseFills, 7, 0}, {moveID{5, 3}, 0, 0, 1 << 14}}
	require.Equal(t, goldenProgress, hex.EncodeToString(encodeProgress(all)))
}

func FuzzProgress(f *testing.F) {
	golden, _ := hex.DecodeString(goldenProgress)
	f.Add(golden)
	f.Fuzz(func(t *testing.T, b []byte) {
		if all, err := decodeProgress(b); err == nil {
			require.Equal(t, b, encodeProgress(all))
		}
	})
}

func TestOnlyANewBestIsProgress(t *testing.T) {
	var b best
	for _, step := range []struct {
		what   string
		report progress
		want   bool
	}{
		{"no leader", progress{}, false},
		{"the first phase", progress{phase: phaseFills, missing: 10}, true},
		{"the log grows", progress{phase: phaseFills, missing: 90}, false},
		{"the copy advances", progress{copied: 100}, true},
		{"the copy starts again", progress{copied: 50}, false},
		{"the gap after the copy", progress{phase: phaseFills, missing: 80}, true},
		{"it falls behind", progress{phase: phaseFills, missing: 85}, false},
		{"it catches up", progress{phase: phaseFills, missing: 3}, true},
		{"the next phase", progress{phase: phaseSwaps, missing: 3}, true},
		{"the previous phase", progress{phase: phaseFills, missing: 3}, false},
		{"the same phase again", progress{phase: phaseSwaps, missing: 3}, false},
		{"the cancellation", progress{phase: phaseCancelled}, false},
	} {
		require.Equal(t, step.want, b.observe([]progress{step.report}), step.what)
	}
	require.Equal(t, 3, b.idle)
}

func TestACopyMayRestartButNotForEver(t *testing.T) {
	var b best
	advances := func(copied uint64) bool { return b.observe([]progress{{copied: copied}, {}}) }

	for _, peak := range []uint64{100, 200} {
		require.True(t, advances(peak))
		for restart := range maxSetbacks + 1 {
			require.False(t, advances(10))
			require.Equal(t, restart < maxSetbacks, advances(20))
		}
	}
}
