package kafka

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/feature/group/groupstate"
)

// This file handles the administration of groups, with Kafka or native members.

const (
	consumerProtocolType = "consumer"
	classicGroup         = "classic"
	nativeProtocol       = "stele"
)

func (c *call) describeGroups(ctx context.Context, req *kmsg.DescribeGroupsRequest, resp *kmsg.DescribeGroupsResponse) {
	names := distinct(req.Groups)
	resp.Groups = make([]kmsg.DescribeGroupsResponseGroup, len(names))
	c.each(ctx, len(names), func(i int) {
		out := &resp.Groups[i]
		out.Default()
		out.Group = names[i]

		err := c.checkGroup(ctx, Describe, out.Group)
		var remote bool
		if req.IncludeAuthorizedOperations {
			out.AuthorizedOperations = 0
		}
		if err == nil {
			if req.IncludeAuthorizedOperations {
				out.AuthorizedOperations = c.authorizedOperations(ctx, groupPermissions, "", out.Group)
			}
			remote, err = c.describeGroup(ctx, out, true)
		}

		out.ErrorCode = groupCodeOf(err)
		if remote {
			out.ErrorCode = errNotCoordinator
		}
	})
}

// describeGroup fills in out, with the members of a Kafka group only if they are wanted.
// remote reports that only another node knows them.
func (c *call) describeGroup(ctx context.Context, out *kmsg.DescribeGroupsResponseGroup, members bool) (remote bool, err error) {
	if _, ok := c.coordinator.withLive(out.Group, func(g *liveGroup) int16 { g.describe(out); return 0 }); ok {
		return false, nil
	}

	g, err := c.coordinator.stored(ctx, out.Group)
	if err == nil && members {
		g, err = c.coordinator.withClients(ctx, g)
	}
	if err != nil || g == nil {
		out.State = "Dead"
		return false, err
	}

	out.ProtocolType = consumerProtocolType
	out.State = "Empty"
	if g.Roster != nil {
		out.ProtocolType = g.Roster.ProtocolType
	}

	holder := g.Holder()
	if holder == nil {
		for _, m := range g.Members {
			out.Protocol = nativeProtocol
			out.State = stable.String()
			out.Members = append(out.Members, c.describeNative(g, m))
		}
		return false, nil
	}

	// Exporters ask the broker that listed the group, which need not be its coordinator.
	if stored := restore(time.Now(), g.Roster); len(stored.members) > 0 {
		stored.describe(out)
		return false, nil
	}

	v, err := c.directory.recent(ctx)
	if remote = err == nil && holder.Node != c.env.Node && find(v.brokers, holder.Node) != nil; remote || (g.Roster != nil && !members) {
		out.State = stable.String()
	}
	return remote, err
}

func (g *membership) describe(out *kmsg.DescribeGroupsResponseGroup) {
	out.State = g.phase.String()
	out.ProtocolType = g.protocolType
	for _, m := range g.members {
		described := kmsg.DescribeGroupsResponseGroupMember{
			MemberID:   m.ID,
			InstanceID: m.instanceID(),
			ClientID:   m.Name,
			ClientHost: "/" + m.Host,
		}
		if g.phase == stable {
			out.Protocol = g.protocol
			described.MemberAssignment = m.Assignment
			described.ProtocolMetadata, _ = m.metadata(g.protocol)
		}
		out.Members = append(out.Members, described)
	}
}

// describeNative presents a native consumer in the encoding of Kafka's consumers.
func (c *call) describeNative(g *groupstate.Group, m groupstate.Member) kmsg.DescribeGroupsResponseGroupMember {
	var subscription kmsg.ConsumerMemberMetadata
	var assignment kmsg.ConsumerMemberAssignment
	for _, owned := range g.Assignment(m.ID).Topics {
		t, err := c.env.Meta.TopicByIncarnation(owned.Incarnation)
		if err != nil || !slices.Contains(m.Topics, owned.Incarnation) {
			continue
		}

		partitions := kmsg.ConsumerMemberAssignmentTopic{Topic: t.Name}
		for _, s := range owned.Slots {
			partitions.Partitions = append(partitions.Partitions, int32(s.Index))
		}
		subscription.Topics = append(subscription.Topics, t.Name)
		assignment.Topics = append(assignment.Topics, partitions)
	}

	node, _ := c.env.Meta.Member(m.Node)
	return kmsg.DescribeGroupsResponseGroupMember{
		MemberID:         fmt.Sprint(m.ID),
		ClientID:         m.Name,
		ClientHost:       node.Name,
		ProtocolMetadata: subscription.AppendTo(nil),
		MemberAssignment: assignment.AppendTo(nil),
	}
}

// listGroups lists this broker's share of the groups, because clients ask all brokers.
func (c *call) listGroups(ctx context.Context, req *kmsg.ListGroupsRequest, resp *kmsg.ListGroupsResponse) {
	names, err := c.node.ListGroups(ctx)
	var v *view
	if err == nil {
		v, err = c.directory.fresh(ctx)
	}
	resp.ErrorCode = groupCodeOf(err)
	if err != nil {
		return
	}

	names = slices.DeleteFunc(names, func(name string) bool {
		e := v.brokerOf(name)
		return e == nil || e.node != c.env.Node || !c.may(ctx, Describe, "", name)
	})

	groups := make([]kmsg.DescribeGroupsResponseGroup, len(names))
	errs := make([]error, len(names))
	c.each(ctx, len(names), func(i int) {
		groups[i].Group = names[i]
		_, errs[i] = c.describeGroup(ctx, &groups[i], false)
	})

	for i, g := range groups {
		if errs[i] != nil {
			resp.ErrorCode = groupCodeOf(errs[i])
			resp.Groups = nil
			return
		}
		if g.State != "Dead" && passes(req.StatesFilter, g.State) && passes(req.TypesFilter, classicGroup) {
			resp.Groups = append(resp.Groups, kmsg.ListGroupsResponseGroup{
				Group:        g.Group,
				ProtocolType: g.ProtocolType,
				GroupState:   g.State,
				GroupType:    classicGroup,
			})
		}
	}
}

func passes(filter []string, value string) bool {
	return len(filter) == 0 || slices.ContainsFunc(filter, func(s string) bool { return strings.EqualFold(strings.TrimSpace(s), value) })
}

func (c *call) deleteGroups(ctx context.Context, req *kmsg.DeleteGroupsRequest, resp *kmsg.DeleteGroupsResponse) {
	names := distinct(req.Groups)
	resp.Groups = make([]kmsg.DeleteGroupsResponseGroup, len(names))
	c.each(ctx, len(names), func(i int) {
		err := c.checkGroup(ctx, Delete, names[i])
		if err == nil {
			err = c.node.DeleteGroup(ctx, names[i])
		}
		resp.Groups[i] = kmsg.DeleteGroupsResponseGroup{Group: names[i], ErrorCode: groupCodeOf(err)}
	})
}
