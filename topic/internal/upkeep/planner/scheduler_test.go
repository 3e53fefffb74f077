package planner

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestThePlannerHurriesOnlyWhileItAddsReplicasCheaply(t *testing.T) {
	now := time.Now()
	for name, tc := range map[string]struct {
		memo planMemo
		want time.Duration
	}{
		"no replica was added": {planMemo{}, planAfter},
		"one was just added":   {planMemo{added: now, took: time.Millisecond}, planSoonAfter},
		"it is a large one":    {planMemo{added: now.Add(-planEvery)}, planAfter},
		"plans take a while":   {planMemo{added: now, took: 10 * time.Millisecond}, 80 * time.Millisecond},
		"plans take very long": {planMemo{added: now, took: time.Second}, planAfter},
	} {
		require.Equal(t, tc.want, tc.memo.pause(now), name)
	}
}
