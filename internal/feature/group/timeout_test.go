package group_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// A batch job polls until nothing more arrives, and only then processes and commits.
func TestABatchOutlastsTheDefaultIdleTimeout(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(3, 0)
		c := f.join(stele.ConsumerConfig{})
		f.poll(c, 3)
		f.pollNothing(c)
		f.ctx = t.Context() // without a deadline
		time.Sleep(5*time.Minute + time.Second)
		require.NoError(t, c.Commit(f.ctx))
		f.requireOffsets(3)

		f.pollNothing(c)
		time.Sleep(5*time.Minute + time.Second)
		require.Empty(t, c.Assignment(), "with nothing in progress, the consumer is idle")
	})
}
