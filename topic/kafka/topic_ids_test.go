package kafka

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
)

func (c *client) describeTopics(version int16, topics ...kmsg.MetadataRequestTopic) []kmsg.MetadataResponseTopic {
	return c.do(&kmsg.MetadataRequest{Version: version, Topics: topics, AllowAutoTopicCreation: true}).(*kmsg.MetadataResponse).Topics
}

func TestTopicIDs(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{Authorize: func(_ context.Context, a Access) bool { return a.Topic != "secret" }}, 0)
		f.create("secret", stele.TopicConfig{})
		secret, err := f.Node(0).DescribeTopic(f.ctx, "secret")
		require.NoError(t, err)
		c := f.dial(0)
		create := func() topicID {
			req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "new", NumPartitions: 2, ReplicationFactor: -1}}}
			created := c.do(req).(*kmsg.CreateTopicsResponse).Topics[0]
			require.Zero(t, created.ErrorCode)
			require.NotZero(t, created.TopicID)
			return created.TopicID
		}
		remove := func(in kmsg.DeleteTopicsRequestTopic) []any {
			out := c.do(&kmsg.DeleteTopicsRequest{Topics: []kmsg.DeleteTopicsRequestTopic{in}}).(*kmsg.DeleteTopicsResponse).Topics[0]
			return []any{out.Topic, out.TopicID, out.ErrorCode}
		}
		var noName *string

		old := create()
		require.Equal(t, []any{new("new"), old, int16(0)}, remove(kmsg.DeleteTopicsRequestTopic{Topic: new("new")}))
		id := create()
		require.NotEqual(t, old, id)
		require.Equal(t, id, c.describeTopics(10, kmsg.MetadataRequestTopic{Topic: new("new")})[0].TopicID)
		require.Equal(t, errInvalidTopic, c.describeTopics(10, kmsg.MetadataRequestTopic{TopicID: id})[0].ErrorCode)

		// Java's admin client sends an empty name with an ID.
		var got [][]any
		for _, out := range c.describeTopics(firstVersionByID, []kmsg.MetadataRequestTopic{
			{TopicID: id, Topic: new("")}, {TopicID: id}, {TopicID: old}, {TopicID: old}, {TopicID: secret.Incarnation}, {},
		}...) {
			got = append(got, []any{out.Topic, out.TopicID, out.ErrorCode, len(out.Partitions)})
		}
		require.Equal(t, [][]any{
			{new("new"), id, int16(0), 2},
			{noName, old, errUnknownTopicID, 0},
			{noName, topicID(secret.Incarnation), errTopicAuthorizationFailed, 0},
			{noName, topicID{}, errUnknownTopicID, 0},
		}, got)
		offsets := c.describeTopics(10, kmsg.MetadataRequestTopic{Topic: new(offsetsTopic)})[0].TopicID
		require.Equal(t, offsetsTopic, *c.describeTopics(firstVersionByID, kmsg.MetadataRequestTopic{TopicID: offsets})[0].Topic)

		require.Equal(t, []any{noName, old, errUnknownTopicID}, remove(kmsg.DeleteTopicsRequestTopic{TopicID: old}))
		require.Equal(t, []any{noName, topicID(secret.Incarnation), errTopicAuthorizationFailed}, remove(kmsg.DeleteTopicsRequestTopic{TopicID: secret.Incarnation}))
		require.Equal(t, []any{new("new"), id, errInvalidRequest}, remove(kmsg.DeleteTopicsRequestTopic{Topic: new("new"), TopicID: id}))
		require.Equal(t, []any{new("new"), id, int16(0)}, remove(kmsg.DeleteTopicsRequestTopic{TopicID: id}))
		_, err = f.Node(0).DescribeTopic(f.ctx, "new")
		require.ErrorIs(t, err, stele.ErrTopicNotFound)

		create()
		byName := deleteRequest("new")
		byName.Version, byName.TopicNames = 5, []string{"new", "new"}
		require.Equal(t, []kmsg.DeleteTopicsResponseTopic{{Topic: new("new")}}, c.do(byName).(*kmsg.DeleteTopicsResponse).Topics)
	})
}

// Before 1.46, sarama picks versions by its Config.Version alone. These are the ranges of 1.45.2
// from V0_11_0_0 to V4_0_0_0, for the requests of the features that are served.
func TestVersionsOfOldSarama(t *testing.T) {
	for key, picks := range map[kmsg.Key][2]int16{
		kmsg.ApiVersions: {3, 3}, kmsg.Metadata: {4, 10}, kmsg.SASLHandshake: {0, 1}, kmsg.SASLAuthenticate: {0, 1},
		kmsg.Produce: {3, 7}, kmsg.InitProducerID: {0, 4}, kmsg.Fetch: {5, 11}, kmsg.ListOffsets: {2, 4},
		kmsg.FindCoordinator: {1, 2}, kmsg.JoinGroup: {2, 5}, kmsg.SyncGroup: {1, 3}, kmsg.Heartbeat: {1, 3}, kmsg.LeaveGroup: {1, 3},
		kmsg.OffsetCommit: {3, 7}, kmsg.OffsetFetch: {3, 7}, kmsg.OffsetDelete: {0, 0},
		kmsg.ListGroups: {1, 4}, kmsg.DescribeGroups: {0, 4}, kmsg.DeleteGroups: {0, 1},
		kmsg.CreateTopics: {2, 3}, kmsg.DeleteTopics: {1, 3}, kmsg.CreatePartitions: {0, 1}, kmsg.DeleteRecords: {0, 1},
		kmsg.DescribeConfigs: {0, 2}, kmsg.AlterConfigs: {0, 1}, kmsg.IncrementalAlterConfigs: {0, 0},
		kmsg.DescribeLogDirs: {0, 1}, kmsg.ListPartitionReassignments: {0, 0}, kmsg.DescribeACLs: {0, 1},
		kmsg.DescribeClientQuotas: {0, 0}, kmsg.DescribeUserSCRAMCredentials: {0, 0},
	} {
		api, ok := apis[key]
		require.True(t, ok && api.min <= picks[0] && picks[1] <= api.max, "%s %v", key.Name(), picks)
	}
}
