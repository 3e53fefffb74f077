package stele

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/testkit/simfs"
)

// settingsV1 is what directories hold.
const settingsV1 = "stele settings 1\nsegment-bytes 67108864\ncrc32c d635f388\n"

func TestSettingsFormat(t *testing.T) {
	golden := []byte(settingsV1)
	s := settings{segmentBytes: 64 << 20}
	require.Equal(t, string(golden), string(s.encode()))
	got, err := decodeSettings("SETTINGS", golden)
	require.NoError(t, err)
	require.Equal(t, s, got)
	for i := range golden {
		_, err := decodeSettings("SETTINGS", golden[:i])
		require.Error(t, err, "%d bytes", i)
		for bit := range 8 {
			damaged := append([]byte(nil), golden...)
			damaged[i] ^= 1 << bit
			_, err := decodeSettings("SETTINGS", damaged)
			require.Error(t, err, "byte %d, bit %d", i, bit)
		}
	}
}

// Property: S11
func FuzzSettings(f *testing.F) {
	f.Add(settings{segmentBytes: 4096}.encode())
	f.Add([]byte("stele settings 2\nanything"))
	f.Add([]byte("stele settings 1\nsegment-bytes 4096\nanything"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if s, err := decodeSettings("SETTINGS", text); err == nil {
			require.Equal(t, string(text), string(s.encode()))
		}
	})
}

func TestMemoryBudgetFollowsTheLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(400 << 20))
	for _, c := range []struct {
		cfg      Config
		budget   int64
		warnings int
	}{
		{Config{}, 512 << 20, 1},
		{Config{MemoryPercent: 50}, 200 << 20, 0},
		{Config{MemoryPercent: 50, MemoryBytes: 400 << 20}, 400 << 20, 0},
	} {
		core, logs := observer.New(zap.WarnLevel)
		c.cfg.Dir, c.cfg.FS, c.cfg.DiskReserve, c.cfg.Logger = "/node", simfs.New(1), -1, zap.New(core)
		n, err := Open(t.Context(), c.cfg)
		require.NoError(t, err)
		n.Abort()
		require.Equal(t, c.budget, n.cfg.MemoryBytes)
		require.Equal(t, c.warnings, logs.FilterField(zap.String("source", "GOMEMLIMIT")).Len())
	}
	for _, percent := range []int{-1, 101} {
		_, err := Open(t.Context(), Config{Dir: "/node", FS: simfs.New(1), MemoryPercent: percent})
		require.Equal(t, &ConfigError{"MemoryPercent", percent, "0, or 1 to 100"}, err)
	}
}
