package units

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestParseDuration(t *testing.T) {
	const day = 24 * time.Hour
	for s, want := range map[string]time.Duration{
		"0": 0, "90m": 90 * time.Minute, "-1s": -time.Second, "7d": 7 * day, "1.5d": 36 * time.Hour, "1d12h": 36 * time.Hour, " 2w1d ": 15 * day,
	} {
		got, err := ParseDuration(s)
		require.NoError(t, err, s)
		require.Equal(t, want, got, s)
	}
	for _, s := range []string{"", "7", "d", "7 days", "1,5d", "1d-1h", "1y", "200000d", "106751d24h"} {
		_, err := ParseDuration(s)
		require.Error(t, err, s)
	}
}

func TestParseBytes(t *testing.T) {
	for s, want := range map[string]int64{
		"0": 0, "1024": 1024, "512B": 512, "1kb": 1000, "1GB": 1e9, "1.1 GB": 11e8, "1GiB": 1 << 30, "2Gi": 2 << 30, "0.5TiB": 1 << 39,
	} {
		got, err := ParseBytes(s)
		require.NoError(t, err, s)
		require.Equal(t, want, got, s)
	}
	for _, s := range []string{"", "GB", "1G", "1,5GB", "1,000", "1.5", "0.5B", "8192PiB"} {
		_, err := ParseBytes(s)
		require.Error(t, err, s)
	}
}

func TestFormatsAreParsedBack(t *testing.T) {
	for _, text := range []string{"0s", "-1s", "500ms", "1.5s", "10m", "1h30m", "14d", "1d12h", "1d1ns", "106751d23h47m16.854775807s"} {
		d, err := ParseDuration(text)
		require.NoError(t, err)
		require.Equal(t, text, FormatDuration(d))
	}
	for _, text := range []string{"0", "1234", "1KB", "1MiB", "1500MB", "10GB", "125KiB", "4PiB"} {
		n, err := ParseBytes(text)
		require.NoError(t, err)
		require.Equal(t, text, FormatBytes(n))
	}
}
