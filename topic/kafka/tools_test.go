package kafka

import (
	"context"
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/metastore"
)

func setOf(ops ...kmsg.ACLOperation) (set int32) {
	for _, op := range ops {
		set |= 1 << op
	}
	return set
}

func TestAuthorizedOperations(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{Authorize: func(_ context.Context, a Access) bool {
			return a.Topic != "secret" && (a.Operation == Describe || a.Operation == Read)
		}}, 0)
		c := f.dial(0)
		// Later versions leave the cluster's operations to DescribeCluster.
		req := &kmsg.MetadataRequest{Version: 10, Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}, {Topic: new("secret")}}}
		resp := c.do(req).(*kmsg.MetadataResponse)
		require.EqualValues(t, math.MinInt32, resp.AuthorizedOperations)
		require.EqualValues(t, math.MinInt32, resp.Topics[0].AuthorizedOperations)

		req.IncludeClusterAuthorizedOperations, req.IncludeTopicAuthorizedOperations = true, true
		resp = c.do(req).(*kmsg.MetadataResponse)
		cluster := setOf(kmsg.ACLOperationDescribe, kmsg.ACLOperationDescribeConfigs, kmsg.ACLOperationIdempotentWrite)
		require.Equal(t, cluster, resp.AuthorizedOperations)
		require.Equal(t, setOf(kmsg.ACLOperationDescribe, kmsg.ACLOperationDescribeConfigs, kmsg.ACLOperationRead), resp.Topics[0].AuthorizedOperations)
		require.Zero(t, resp.Topics[1].AuthorizedOperations)
		described := c.do(&kmsg.DescribeClusterRequest{IncludeClusterAuthorizedOperations: true}).(*kmsg.DescribeClusterResponse)
		require.Equal(t, cluster, described.ClusterAuthorizedOperations)
		groups := c.do(&kmsg.DescribeGroupsRequest{Groups: []string{"g"}, IncludeAuthorizedOperations: true}).(*kmsg.DescribeGroupsResponse)
		require.Equal(t, setOf(kmsg.ACLOperationDescribe, kmsg.ACLOperationRead), groups.Groups[0].AuthorizedOperations)
	})
}

func TestToolsDescribeTheBroker(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{MaxConnections: 7, Authorize: func(_ context.Context, a Access) bool { return a.Topic != "secret" }}, 0)
		f.create("secret", stele.TopicConfig{})
		f.create("two", stele.TopicConfig{Partitions: 2})
		require.NoError(t, f.Node(0).ResetGroup(f.ctx, "g", "t", stele.FromStart())) // creates a hidden topic
		c := f.dial(0)
		require.Zero(t, c.produce("t", batchOf(valuesOf(10, 1000)...)).code)

		dirs := func(topics ...kmsg.DescribeLogDirsRequestTopic) []kmsg.DescribeLogDirsResponseDirTopic {
			return c.do(&kmsg.DescribeLogDirsRequest{Topics: topics}).(*kmsg.DescribeLogDirsResponse).Dirs[0].Topics
		}
		all := dirs()
		require.Len(t, all, 2)
		require.Greater(t, all[0].Partitions[0].Size, int64(10_000))
		require.Len(t, all[1].Partitions, 2)
		all[1].Partitions = all[1].Partitions[1:]
		require.Equal(t, all[1:], dirs(kmsg.DescribeLogDirsRequestTopic{Topic: "two", Partitions: []int32{1, 5}}))

		id := fmt.Sprint(c.do(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Brokers[0].NodeID)
		configs := c.do(&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: id, ConfigNames: []string{"max.connections"}},
			{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"},
			{ResourceType: kmsg.ConfigResourceTypeBroker},
			{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "99"},
		}}).(*kmsg.DescribeConfigsResponse).Resources
		require.Len(t, configs[0].Configs, 1)
		require.Equal(t, "7", *configs[0].Configs[0].Value)
		require.NotEmpty(t, configs[1].Configs)
		require.Equal(t, []int16{0, 0, errInvalidRequest}, []int16{configs[1].ErrorCode, configs[2].ErrorCode, configs[3].ErrorCode})

		version := c.do(&kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: id, ConfigNames: []string{"inter.broker.protocol.version"}},
		}}).(*kmsg.DescribeConfigsResponse).Resources[0].Configs
		require.Len(t, version, 1)
		require.Equal(t, "3.9-IV0", *version[0].Value)

		require.Equal(t, errSecurityDisabled, c.do(&kmsg.DescribeACLsRequest{}).(*kmsg.DescribeACLsResponse).ErrorCode)
		require.NotNil(t, c.do(&kmsg.DescribeClientQuotasRequest{}).(*kmsg.DescribeClientQuotasResponse).Entries)
		require.Empty(t, c.do(&kmsg.ListPartitionReassignmentsRequest{}).(*kmsg.ListPartitionReassignmentsResponse).Topics)
	})
}

func TestReassignmentOf(t *testing.T) {
	got := reassignmentOf(metastore.Partition{
		Index: 4, Replicas: []metastore.Assignment{{Replica: 11, Node: 1}, {Replica: 12, Node: 2}},
		Target: &metastore.Target{Add: metastore.Assignment{Replica: 13, Node: 3}, Remove: 12},
	})
	require.Equal(t, kmsg.ListPartitionReassignmentsResponseTopicPartition{
		Partition: 4, Replicas: []int32{1, 2, 3}, AddingReplicas: []int32{3}, RemovingReplicas: []int32{2},
	}, got)
}
