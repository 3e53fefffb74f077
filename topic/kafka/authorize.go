package kafka

import (
	"context"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/permit"
)

// allowed asks Config.Authorize, or else the node's. A panic denies the access.
func (c *conn) allowed(ctx context.Context, op Operation, topic, group string) bool {
	if c.cfg.Authorize == nil {
		denied := func(a Access) bool { return c.gate.Check(ctx, a) != nil }
		return !c.gate.Restricts() || !slices.ContainsFunc(c.accesses(op, topic, group), denied)
	}
	return c.may(ctx, op, topic, group)
}

// may is like allowed for a response that leaves out what is denied, which is then no denial.
func (c *conn) may(ctx context.Context, op Operation, topic, group string) (ok bool) {
	if c.cfg.Authorize == nil {
		denied := func(a Access) bool { return !c.gate.Allows(ctx, a) }
		return !c.gate.Restricts() || !slices.ContainsFunc(c.accesses(op, topic, group), denied)
	}
	a := c.identity
	a.Operation = op
	a.Topic = topic
	a.Group = group
	c.authorize.Run(func() { ok = c.cfg.Authorize(ctx, a) })
	return ok
}

// accesses returns an access as the node's Authorize sees it, which names a store's topic by its store.
func (c *conn) accesses(op Operation, topic, group string) []Access {
	all := []Access{{Operation: op, Group: group}}
	if group == "" {
		if op == Read { // a consumer changes only its group
			op = permit.View
		}
		all = permit.OfLog(op, topic)
	}

	for i := range all {
		all[i].User = c.identity.User
		all[i].Addr = c.identity.Addr
		all[i].TLS = c.identity.TLS
		all[i].Via = c.identity.Via
	}
	return all
}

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
		if c.checkInternal(p.op, topic) == nil && c.may(ctx, p.op, topic, group) {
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
	case c.cfg.Authorize != nil, c.gate.Restricts():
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
		t.AuthorizedOperations = 0
		if t.ErrorCode != errTopicAuthorizationFailed && t.ErrorCode != errInvalidTopic {
			t.AuthorizedOperations = c.authorizedOperations(ctx, topicPermissions, *t.Topic, "")
		}
	}
}
