package crashes

import (
	"os"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestOnlyALongSeriesOfCrashesIsListed(t *testing.T) {
	for name, c := range map[string]struct {
		every         time.Duration
		clean, listed bool
	}{
		"a loop":       {every: 3 * time.Minute, listed: true},
		"a burst":      {every: time.Second},
		"rare crashes": {every: time.Hour},
		"deploys":      {every: 3 * time.Minute, clean: true},
	} {
		virtual.Test(t, func(t *testing.T) {
			fs := vfs.NewMem()
			var list *problem.List
			for range 6 {
				time.Sleep(c.every)
				list = problem.NewList("a")
				require.NoError(t, Start(fs, "", list, time.Now()))
				if c.clean {
					require.NoError(t, Stop(fs, ""))
				}
			}
			require.Equal(t, c.listed, len(list.Own()) > 0, name)

			time.Sleep(longestGap + time.Second)
			require.Empty(t, list.Own(), name)
		})
	}
}

func FuzzFormat(f *testing.F) {
	golden, err := os.ReadFile("testdata/running-v1")
	require.NoError(f, err)
	require.Equal(f, golden, encode(problem.Progress{Failures: 5, FirstFailure: time.Unix(1e9, 0), LastFailure: time.Unix(1e9+600, 0)}))

	f.Add(golden)
	f.Add(golden[:5])
	f.Fuzz(func(t *testing.T, b []byte) {
		if facts, err := decode(b); err == nil {
			require.Equal(t, b, encode(facts))
		}
	})
}
