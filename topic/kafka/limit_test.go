package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func TestBatchAboveTheLimitOfTheTransportIsRefused(t *testing.T) {
	longtest.SkipSlow(t)
	for _, limit := range []int{1 << 20, 4 << 20}[:longtest.Sizes(1, 1, 2)] {
		restrict := func(cfg *stele.Config) {
			cfg.Transport = testcluster.Limited{Transport: cfg.Transport, Max: limit, Exceeded: func(what string) { t.Error(what) }}
		}
		run(t, 3, func(t *testing.T, f *fixture) {
			f.serve(Config{}, 0, 1, 2)
			c := f.dial(f.Leader("t", 0))
			require.Equal(t, outcome{-1, errMessageTooLarge}, c.produce("t", batchOf(valuesOf(1, limit-900)...)))
			require.Equal(t, outcome{-1, errMessageTooLarge}, c.produce("t", batchOf(valuesOf(4, limit/4)...)))
			require.Equal(t, outcome{0, 0}, c.produce("t", batchOf(valuesOf(1, limit-1025)...)))
		}, restrict)
	}
}
