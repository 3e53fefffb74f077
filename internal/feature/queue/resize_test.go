package queue_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/topictest"
)

type unavailableServer struct{}

func (unavailableServer) Run(context.Context) {}

func (unavailableServer) Handle(context.Context, []byte) ([]byte, error) {
	return nil, raftlog.ErrLeadershipLost
}

func TestAddPartitionsWaitsForQueues(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
		// Partition 0 keeps the server that it has.
		f.node.Internals().Topics.Internals().Serve(ext.Queues, func(ext.Leader) ext.Server { return unavailableServer{} })
		for range 2 {
			ctx, cancel := context.WithTimeout(f.ctx, 5*time.Second)
			_, err := f.node.AddPartitions(ctx, "tasks", 2)
			cancel()
			require.ErrorIs(f, err, context.DeadlineExceeded)
			require.Equal(f, raftlog.OutcomeUnknown, raftlog.OutcomeOf(err))
		}
		c.Restart(0)
		f.use(c.Node(0))
		f.ok(f.node.AddPartitions(f.ctx, "tasks", 2))
		f.produce(1, numbered(0, 1)...)
		require.ErrorIs(f, f.node.DeleteRecords(f.ctx, stele.TopicPartition{Topic: "tasks", Partition: 1}, 1), stele.ErrRecordsHeld)
		require.EqualValues(f, 1, f.receive(1)[0].Partition)
	})
}
