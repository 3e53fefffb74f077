package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// createWith asks for a topic of six partitions.
func (c *client) createWith(name string, replicas int16, validateOnly bool) kmsg.CreateTopicsResponseTopic {
	in := creation(name, "")
	in.NumPartitions = 6
	in.ReplicationFactor = replicas
	req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{in}, ValidateOnly: validateOnly}
	return c.do(req).(*kmsg.CreateTopicsResponse).Topics[0]
}

func (c *client) partitions(name string) []kmsg.MetadataResponseTopicPartition {
	req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
	return c.do(req).(*kmsg.MetadataResponse).Topics[0].Partitions
}

func TestATopicWithAReplicationFactorOfTwoSurvivesOneFailure(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		c := f.dial(0)
		require.EqualValues(t, 3, c.createWith("two", 2, true).ReplicationFactor)
		require.EqualValues(t, 3, c.createWith("two", 2, false).ReplicationFactor)
		require.EqualValues(t, 1, c.createWith("one", 1, false).ReplicationFactor)
		for _, p := range c.partitions("two") {
			require.Len(t, p.Replicas, 3)
		}

		f.Kill(2)
		time.Sleep(5 * time.Second)
		for p := range int32(6) {
			require.Zero(t, outcomeOf(c.do(produceRequest("two", p, batchOf(valuesOf(1, 1)...)))).code)
		}
	})
}

func TestAReplicationFactorOfTwoInASmallerCluster(t *testing.T) {
	t.Run("one member refuses it", func(t *testing.T) {
		run(t, 1, func(t *testing.T, f *fixture) {
			f.serve(Config{}, 0)
			require.Equal(t, errInvalidReplicationFactor, f.dial(0).createWith("two", 2, false).ErrorCode)
		})
	})

	t.Run("two members keep it until a third joins", func(t *testing.T) {
		run(t, 2, func(t *testing.T, f *fixture) {
			f.serve(Config{}, 0)
			c := f.dial(0)
			require.EqualValues(t, 2, c.createWith("two", 2, true).ReplicationFactor)
			require.EqualValues(t, 2, c.createWith("two", 2, false).ReplicationFactor)

			f.Add()
			f.Until("the topic has three replicas", func() bool { return len(c.partitions("two")[0].Replicas) == 3 })
		})
	})
}
