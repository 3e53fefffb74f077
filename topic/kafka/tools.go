package kafka

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
)

// This file answers what consoles, exporters and replicators ask about a cluster.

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
func (c *call) listReassignments(
	ctx context.Context,
	req *kmsg.ListPartitionReassignmentsRequest,
	resp *kmsg.ListPartitionReassignmentsResponse,
) {
	_ = c.catchUp(ctx)
	asked := map[string][]int32{}
	for _, t := range req.Topics {
		asked[t.Topic] = append(asked[t.Topic], t.Partitions...)
	}

	for _, t := range c.node.Topics() {
		out := kmsg.ListPartitionReassignmentsResponseTopic{Topic: t.Name}
		for _, p := range t.Partitions {
			if p.Target != nil && !p.Target.Waits && (req.Topics == nil || slices.Contains(asked[t.Name], int32(p.Index))) {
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
		out.Replicas = append(out.Replicas, brokerID(r.Node))
		if r.Replica == p.Target.Remove {
			out.RemovingReplicas = []int32{brokerID(r.Node)}
		}
	}
	for _, a := range p.Target.Added() {
		out.AddingReplicas = append(out.AddingReplicas, brokerID(a.Node))
		if !slices.Contains(out.Replicas, brokerID(a.Node)) {
			out.Replicas = append(out.Replicas, brokerID(a.Node))
		}
	}
	return out
}

// describeACLs answers like a broker without an authorizer, which tools expect.
func (c *call) describeACLs(_ context.Context, _ *kmsg.DescribeACLsRequest, resp *kmsg.DescribeACLsResponse) {
	resp.ErrorCode = errSecurityDisabled
	resp.ErrorMessage = new("ACLs are not supported: the host program authorizes requests")
}

// describeQuotas reports that there are none.
func (c *call) describeQuotas(_ context.Context, _ *kmsg.DescribeClientQuotasRequest, resp *kmsg.DescribeClientQuotasResponse) {
	resp.Entries = []kmsg.DescribeClientQuotasResponseEntry{} // null would mean an error
}

// describeCredentials reports that no user has SCRAM credentials.
func (c *call) describeCredentials(
	_ context.Context,
	req *kmsg.DescribeUserSCRAMCredentialsRequest,
	resp *kmsg.DescribeUserSCRAMCredentialsResponse,
) {
	for _, user := range req.Users {
		resp.Results = append(resp.Results, kmsg.DescribeUserSCRAMCredentialsResponseResult{User: user.Name, ErrorCode: errResourceNotFound})
	}
}

// listTransactions reports that there are none.
func (c *call) listTransactions(context.Context, *kmsg.ListTransactionsRequest, *kmsg.ListTransactionsResponse) {
}
