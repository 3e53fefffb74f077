package kafka

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/groupstate"
)

// This file answers what consoles, exporters and replicators ask about a cluster.

// An operations value is a set of Kafka's ACL operations, one bit each.
type operations = int32

const (
	describeOperations operations = 1<<kmsg.ACLOperationDescribe | 1<<kmsg.ACLOperationDescribeConfigs
	alterOperations    operations = 1<<kmsg.ACLOperationAlter | 1<<kmsg.ACLOperationAlterConfigs
)

// A permission gives the Kafka operations that an Operation stands for.
type permission struct {
	op     Operation
	grants operations
}

var (
	topicPermissions = []permission{
		{Describe, describeOperations}, {Read, 1 << kmsg.ACLOperationRead}, {Write, 1 << kmsg.ACLOperationWrite},
		{Create, 1 << kmsg.ACLOperationCreate}, {Alter, alterOperations}, {Delete, 1 << kmsg.ACLOperationDelete},
	}
	groupPermissions = []permission{
		{Describe, 1 << kmsg.ACLOperationDescribe}, {Read, 1 << kmsg.ACLOperationRead}, {Delete, 1 << kmsg.ACLOperationDelete},
	}
)

// authorizedOperations returns what the client may do with a topic or a group.
func (c *call) authorizedOperations(ctx context.Context, of []permission, topic, group string) (set operations) {
	for _, p := range of {
		if c.allowed(ctx, p.op, topic, group) {
			set |= p.grants
		}
	}
	return set
}

// clusterOperations returns what the client may do with the cluster, if it asked.
// Config.Authorize decides only about topics and groups.
func (c *call) clusterOperations(asked bool) operations {
	const everyone = describeOperations | 1<<kmsg.ACLOperationIdempotentWrite
	switch {
	case !asked:
		return math.MinInt32
	case c.cfg.Authorize != nil:
		return everyone
	}
	return everyone | alterOperations | 1<<kmsg.ACLOperationCreate | 1<<kmsg.ACLOperationClusterAction
}

// addOperations fills in the authorized operations that a Metadata request asks for.
func (c *call) addOperations(ctx context.Context, req *kmsg.MetadataRequest, resp *kmsg.MetadataResponse) {
	resp.AuthorizedOperations = c.clusterOperations(req.IncludeClusterAuthorizedOperations)
	if !req.IncludeTopicAuthorizedOperations {
		return
	}
	for i := range resp.Topics {
		t := &resp.Topics[i]
		if t.AuthorizedOperations = 0; t.ErrorCode != errTopicAuthorizationFailed && t.ErrorCode != errInvalidTopic {
			t.AuthorizedOperations = c.authorizedOperations(ctx, topicPermissions, *t.Topic, "")
		}
	}
}

// offsetsTopic is where Kafka keeps committed offsets, and clients expect to see it. Unless
// there is a real topic of that name, it is internal and has one partition without records.
const offsetsTopic = "__consumer_offsets"

// errOffsetsTopic is the result of looking it up.
var errOffsetsTopic = refuse(errInvalidTopic, "%s is an internal topic", offsetsTopic)

// describeOffsetsTopic returns the partitions of offsetsTopic.
func (v *view) describeOffsetsTopic() []kmsg.MetadataResponseTopicPartition {
	p := kmsg.NewMetadataResponseTopicPartition()
	p.Leader, p.ErrorCode = -1, errLeaderNotAvailable
	if e := v.brokerOf(offsetsTopic); e != nil {
		p.Leader, p.ErrorCode, p.Replicas, p.ISR = brokerID(e.node), 0, []int32{brokerID(e.node)}, []int32{brokerID(e.node)}
	}
	return []kmsg.MetadataResponseTopicPartition{p}
}

// logDir stands for the data directory, whose path clients need not know.
const logDir = "/data"

// describeLogDirs reports the sizes of this node's replicas.
func (c *call) describeLogDirs(ctx context.Context, req *kmsg.DescribeLogDirsRequest, resp *kmsg.DescribeLogDirsResponse) {
	_ = c.catchUp(ctx)
	asked := map[string][]int32{}
	for _, t := range req.Topics {
		asked[t.Topic] = append(asked[t.Topic], t.Partitions...)
	}
	dir := kmsg.NewDescribeLogDirsResponseDir()
	dir.Dir = logDir
	var name string
	var visible bool
	for _, r := range c.replicas() { // sorted by topic
		if req.Topics != nil && !slices.Contains(asked[r.Topic], int32(r.Partition)) {
			continue
		}
		if r.Topic != name {
			name = r.Topic
			if visible = c.checkTopic(ctx, Describe, name) == nil; visible {
				dir.Topics = append(dir.Topics, kmsg.DescribeLogDirsResponseDirTopic{Topic: name})
			}
		}
		if visible {
			t := &dir.Topics[len(dir.Topics)-1]
			t.Partitions = append(t.Partitions, kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: int32(r.Partition), Size: r.LogBytes})
		}
	}
	resp.Dirs = append(resp.Dirs, dir)
}

// listReassignments reports the replica moves in progress.
func (c *call) listReassignments(ctx context.Context, req *kmsg.ListPartitionReassignmentsRequest, resp *kmsg.ListPartitionReassignmentsResponse) {
	_ = c.catchUp(ctx)
	asked := map[string][]int32{}
	for _, t := range req.Topics {
		asked[t.Topic] = append(asked[t.Topic], t.Partitions...)
	}
	for _, t := range c.node.Topics() {
		out := kmsg.ListPartitionReassignmentsResponseTopic{Topic: t.Name}
		for _, p := range t.Partitions {
			if p.Target != nil && (req.Topics == nil || slices.Contains(asked[t.Name], int32(p.Index))) {
				out.Partitions = append(out.Partitions, reassignmentOf(p))
			}
		}
		if len(out.Partitions) > 0 && c.checkTopic(ctx, Describe, t.Name) == nil {
			resp.Topics = append(resp.Topics, out)
		}
	}
}

func reassignmentOf(p metastore.Partition) (out kmsg.ListPartitionReassignmentsResponseTopicPartition) {
	out.Partition = int32(p.Index)
	for _, r := range p.Replicas {
		if out.Replicas = append(out.Replicas, brokerID(r.Node)); r.Replica == p.Target.Remove {
			out.RemovingReplicas = []int32{brokerID(r.Node)}
		}
	}
	if node := p.Target.Add.Node; node != 0 {
		if out.AddingReplicas = []int32{brokerID(node)}; !slices.Contains(out.Replicas, brokerID(node)) {
			out.Replicas = append(out.Replicas, brokerID(node))
		}
	}
	return out
}

// describeACLs answers like a broker without an authorizer, which tools expect.
func (c *call) describeACLs(_ context.Context, _ *kmsg.DescribeACLsRequest, resp *kmsg.DescribeACLsResponse) {
	resp.ErrorCode, resp.ErrorMessage = errSecurityDisabled, new("ACLs are not supported: the host program authorizes requests")
}

// describeQuotas reports that there are none.
func (c *call) describeQuotas(_ context.Context, _ *kmsg.DescribeClientQuotasRequest, resp *kmsg.DescribeClientQuotasResponse) {
	resp.Entries = []kmsg.DescribeClientQuotasResponseEntry{} // null would mean an error
}

// describeCredentials reports that no user has SCRAM credentials.
func (c *call) describeCredentials(_ context.Context, req *kmsg.DescribeUserSCRAMCredentialsRequest, resp *kmsg.DescribeUserSCRAMCredentialsResponse) {
	for _, user := range req.Users {
		resp.Results = append(resp.Results, kmsg.DescribeUserSCRAMCredentialsResponseResult{User: user.Name, ErrorCode: errResourceNotFound})
	}
}

// listTransactions reports that there are none.
func (c *call) listTransactions(context.Context, *kmsg.ListTransactionsRequest, *kmsg.ListTransactionsResponse) {
}

// describeResources answers DescribeConfigs for brokers, and leaves the rest to describeConfigs.
func (c *call) describeResources(ctx context.Context, req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse) {
	for i, in := range req.Resources {
		if in.ResourceType != kmsg.ConfigResourceTypeBroker && in.ResourceType != kmsg.ConfigResourceTypeBrokerLogger {
			one, answer := *req, kmsg.DescribeConfigsResponse{Version: req.Version}
			one.Resources = req.Resources[i : i+1]
			c.describeConfigs(ctx, &one, &answer)
			resp.Resources = append(resp.Resources, answer.Resources...)
			continue
		}
		out := kmsg.DescribeConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
		switch id := fmt.Sprint(brokerID(c.env.Node)); {
		case in.ResourceName != id && in.ResourceName != "":
			out.ErrorCode, out.ErrorMessage = adminResult(refuse(errInvalidRequest, "this is broker %s, not %.20q", id, in.ResourceName))
		case in.ResourceName == id && in.ResourceType == kmsg.ConfigResourceTypeBroker: // there are no loggers or cluster-wide settings
			out.Configs = slices.DeleteFunc(c.brokerConfigs(), func(e kmsg.DescribeConfigsResponseResourceConfig) bool {
				return len(in.ConfigNames) > 0 && !slices.Contains(in.ConfigNames, e.Name)
			})
		}
		resp.Resources = append(resp.Resources, out)
	}
}

// brokerConfigs describes the listener's behavior in the terms of Kafka's broker settings.
func (s *server) brokerConfigs() (configs []kmsg.DescribeConfigsResponseResourceConfig) {
	add := func(kind kmsg.ConfigType, name, value string) {
		configs = append(configs, kmsg.DescribeConfigsResponseResourceConfig{
			Name: name, Value: &value, ReadOnly: true, Source: kmsg.ConfigSourceStaticBrokerConfig, ConfigType: kind,
		})
	}
	text := func(name, v string) { add(kmsg.ConfigTypeString, name, v) }
	number := func(name string, v int64) { add(kmsg.ConfigTypeLong, name, strconv.FormatInt(v, 10)) }
	flag := func(name string, v bool) { add(kmsg.ConfigTypeBoolean, name, strconv.FormatBool(v)) }

	self, _ := s.env.Meta.Member(s.env.Node)
	replicas := int64(min(len(s.env.Meta.Members()), defaultReplicas))
	flag("auto.create.topics.enable", s.cfg.AutoCreateTopics)
	number("broker.id", int64(brokerID(s.env.Node)))
	text("broker.rack", self.Zone)
	text("compression.type", "producer")
	number("connections.max.idle.ms", idleTimeout.Milliseconds())
	number("default.replication.factor", replicas)
	flag("delete.topic.enable", true)
	number("fetch.max.bytes", maxFetchBytes)
	text("group.coordinator.rebalance.protocols", "classic")
	number("group.initial.rebalance.delay.ms", gatherDelay.Milliseconds())
	number("group.max.session.timeout.ms", maxSession.Milliseconds())
	number("group.max.size", groupstate.MaxMembers)
	number("group.min.session.timeout.ms", s.cfg.MinSessionTimeout.Milliseconds())
	text("log.cleanup.policy", "delete")
	text("log.dirs", logDir)
	text("log.message.timestamp.type", "CreateTime")
	number("log.retention.bytes", -1)
	number("log.retention.ms", -1)
	number("max.connections", int64(s.cfg.MaxConnections))
	number("message.max.bytes", topic.MaxRecordSize)
	number("min.insync.replicas", replicas/2+1)
	number("node.id", int64(brokerID(s.env.Node)))
	number("num.partitions", int64(s.cfg.DefaultPartitions))
	number("offset.metadata.max.bytes", groupstate.MaxMetadata)
	number("offsets.retention.minutes", math.MaxInt32)
	number("socket.request.max.bytes", int64(s.cfg.MaxRequestBytes))
	flag("unclean.leader.election.enable", false)
	return configs
}
