package kafka

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/queue/postponed"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
)

type emptyMachine struct{}

func (emptyMachine) Apply(state.Entry) (int, error) { return 0, nil }
func (emptyMachine) Snapshot() (io.WriterTo, error) { return strings.NewReader(""), nil }
func (emptyMachine) Restore(io.Reader) error        { return nil }

// postpone makes a queue of a new topic store a task, and returns the store's topic.
func (f *fixture) postpone(c *client, name string) string {
	f.create(name, stele.TopicConfig{Retention: stele.Retention{Bytes: 1 << 40}}) // with a size limit, all long delays are postponed
	q, err := f.Node(0).CreateQueue(f.ctx, name, "q", stele.QueueConfig{DeleteFinished: true})
	require.NoError(f.t, err)
	require.Zero(f.t, c.produce(name, batchOf(valuesOf(1, 1)...)).code)
	tasks, err := q.Receive(f.ctx, 1)
	require.NoError(f.t, err)
	require.NoError(f.t, q.Nack(f.ctx, time.Hour, tasks...))
	info, err := f.Node(0).DescribeTopic(f.ctx, name)
	require.NoError(f.t, err)
	for store := postponed.TopicOf(info.Incarnation); ; time.Sleep(time.Second) {
		if _, err := f.Node(0).DescribeTopic(f.ctx, store); !errors.Is(err, stele.ErrTopicNotFound) {
			require.NoError(f.t, err)
			return store
		}
	}
}

func TestInternalTopics(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{AutoCreateTopics: true}, 0)
		c := f.dial(0)
		hidden := f.postpone(c, "tasks")
		replica, err := state.Open(f.ctx, f.Node(0), "m", emptyMachine{}, state.Config{})
		require.NoError(t, err)
		defer replica.Close(f.ctx)
		_, err = schedule.Open(f.ctx, f.Node(0), "s", schedule.Config{})
		require.NoError(t, err)
		const machine, scheduler = "_stele.state.m", "_stele.schedule.s"

		internal := map[string]bool{}
		for _, listed := range c.do(&kmsg.MetadataRequest{IncludeTopicAuthorizedOperations: true}).(*kmsg.MetadataResponse).Topics {
			internal[*listed.Topic] = listed.IsInternal
			require.Equal(t, listed.IsInternal, listed.AuthorizedOperations&setOf(kmsg.ACLOperationWrite, kmsg.ACLOperationDelete) == 0)
		}
		require.Equal(t, map[string]bool{"t": false, "tasks": false, machine: true, scheduler: true}, internal)
		require.NotContains(t, fmt.Sprint(c.do(&kmsg.DescribeLogDirsRequest{})), hidden)
		require.Zero(t, fetched(c.do(fetchRequest(machine, 0)))[0].ErrorCode)
		require.Equal(t, errInvalidTopic, fetched(c.do(fetchRequest(hidden, 0)))[0].ErrorCode)

		for _, name := range []string{hidden, machine, scheduler, "_stele.state.new"} {
			require.Equal(t, []int16{errInvalidTopic, errInvalidTopic, errInvalidTopic, errInvalidTopic}, []int16{
				c.createTopic(name, ""),
				c.produce(name, batchOf(valuesOf(1, 1)...)).code,
				c.alterTopic(name, kmsg.IncrementalAlterConfigOpSet, "retention.ms=1000"),
				c.do(deleteRequest(name)).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode,
			}, name)
		}
	})
}

func TestOffsetsTopic(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{AutoCreateTopics: true}, 0)
		c := f.dial(0)
		require.Len(t, c.do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Topics, 1)
		c.do(&kmsg.MetadataRequest{AllowAutoTopicCreation: true, Topics: []kmsg.MetadataRequestTopic{{Topic: new(offsetsTopic)}}})
		f.coordinator(0)
		listed := c.do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Topics[1]
		require.Equal(t, []any{offsetsTopic, true, 1}, []any{*listed.Topic, listed.IsInternal, len(listed.Partitions)})

		// Tools ask about every topic that is listed.
		for _, req := range []kmsg.Request{
			fetchRequest(offsetsTopic, 0),
			&kmsg.ListOffsetsRequest{Topics: []kmsg.ListOffsetsRequestTopic{{Topic: offsetsTopic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: latestOffset}}}}},
			&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: offsetsTopic}}},
			&kmsg.OffsetFetchRequest{Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: offsetsTopic, Partitions: []int32{0}}}},
		} {
			require.NotRegexp(t, `ErrorCode:[^0]`, fmt.Sprintf("%+v", c.do(req)), "%T", req)
		}
		require.Equal(t, errInvalidTopic, c.produce(offsetsTopic, batchOf(valuesOf(1, 1)...)).code)
	})
}
