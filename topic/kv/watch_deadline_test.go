package kv_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAWatchAtItsDeadlineBlamesOnlySilentReplicas(t *testing.T) {
	const blame = "no replica has responded"
	withCrowd(t, func(c *crowd) {
		watch := func(u user, d time.Duration) string {
			err := errOf(pull(u.t, u.Watch(c.Within(d), "", 0))())
			require.ErrorIs(c, err, context.DeadlineExceeded)
			return err.Error()
		}

		for _, d := range []time.Duration{time.Second, 12 * time.Second} {
			assert.NotContains(c, watch(c.writer, d), blame, "on a member")
			assert.NotContains(c, watch(c.reader, d), blame, "on a client")
		}

		c.stick.Store(1000)
		assert.Contains(c, watch(c.reader, time.Second), blame)
		assert.Contains(c, watch(c.reader, 12*time.Second), blame)
	})
}
