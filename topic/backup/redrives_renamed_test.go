package backup

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestARedrivenJobRunsOnlyInItsQueueAfterARename(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := start(t, 1)
		s.create("jobs", stele.TopicConfig{})
		q := s.QueueWithLetters("jobs")
		other, err := s.node().CreateQueue(s.ctx, "jobs", "other", stele.QueueConfig{})
		require.NoError(t, err)
		s.write("jobs", 0, numbers(0, 1)...)
		require.NoError(t, other.Ack(s.ctx, s.receive(other, 1)...))
		s.Redrive(q, 1)

		archive, _ := s.backup("")
		require.NoError(t, s.restore(RestoreConfig{Rename: map[string]string{"jobs": "copy", "dead": "dead-copy"}}, archive))

		other, err = s.node().OpenQueue(s.ctx, "copy", "other")
		require.NoError(t, err)
		repeated, err := other.ReceiveWithin(s.ctx, 1, time.Second)
		require.NoError(t, err)
		require.Empty(t, repeated)

		q, err = s.node().OpenQueue(s.ctx, "copy", "q")
		require.NoError(t, err)
		job := s.receive(q, 1)[0]
		require.EqualValues(t, 1, job.Offset)
		require.Empty(t, job.Headers, "or consumers would skip the record if the handler passed it on")
	})
}
