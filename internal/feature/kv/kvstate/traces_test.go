package kvstate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

func TestTracesHideNoChange(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	var all traces
	all.reset(10)
	keys := make([]string, 11) // by revision
	draw := func() string {
		return []string{"app/data/", "app/logs/", strings.Repeat("x", spanKeyBytes-1)}[rng.IntN(3)] + fmt.Sprint(rng.IntN(100_000))
	}
	watching := func(prefix string, after uint64) Request {
		return Request{First: prefix, End: string(pebblestore.PrefixEnd([]byte(prefix))), After: after}
	}
	for floor := uint64(10); floor < 10_000; {
		key := draw()
		if len(keys) == 500 {
			key = "app/flags/a"
		}
		revision := uint64(len(keys))
		keys = append(keys, key)
		all.add(key, revision)
		if revision%400 != 0 {
			continue
		}
		floor = max(revision, 810) - 800
		all.endPart(revision, floor)
		require.LessOrEqual(t, len(all.trimmed.Load().trace), maxSpans)
		require.LessOrEqual(t, len(all.parts), 2)
		for range 100 {
			key := keys[11+rng.Uint64N(revision-10)]
			q := watching(key[:len(key)-rng.IntN(4)], floor-rng.Uint64N(min(floor, 500)))
			if all.untouched(q) {
				require.False(t, slices.ContainsFunc(keys[q.After+1:floor+1], q.Contains), "%+v", q)
			}
		}
	}
	require.True(t, all.untouched(watching("app/flags/", 500)))
	require.False(t, all.untouched(watching("app/flags/", 499)))
	require.True(t, all.untouched(watching("other/", 10)))
	require.False(t, all.untouched(watching("other/", 9)), "before this copy was opened")
}
