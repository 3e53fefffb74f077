package kafka

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file handles the requests of a group's members.

const groupCoordinator = 0 // FindCoordinatorRequest.CoordinatorType

func (c *call) findCoordinator(ctx context.Context, req *kmsg.FindCoordinatorRequest, resp *kmsg.FindCoordinatorResponse) {
	err := errTransactions
	if req.CoordinatorType == groupCoordinator {
		err = c.checkGroup(ctx, Describe, req.CoordinatorKey)
	} else if c.librdkafka { // it reports the text with this code, and retries in silence after others
		err = refuse(errTransactionalIDDenied, "%v", err)
	}
	var e *endpoint
	if err == nil {
		e, err = c.coordinator.locate(ctx, req.CoordinatorKey)
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage, resp.NodeID, resp.Port = groupCodeOf(err), messageOf(err), -1, -1
		return
	}
	resp.NodeID, resp.Host, resp.Port = brokerID(e.node), e.host, e.port
}

// asMember authorizes a member's request and calls f for its group.
func (c *call) asMember(ctx context.Context, group string, create bool, f func(*liveGroup) int16) int16 {
	ctx, cancel := withTimeout(ctx, requestTimeout)
	defer cancel()
	if err := c.checkGroup(ctx, Read, group); err != nil {
		return groupCodeOf(err)
	}
	return c.coordinator.with(ctx, group, create, f)
}

func (c *call) joinGroup(ctx context.Context, req *kmsg.JoinGroupRequest, resp *kmsg.JoinGroupResponse) {
	defer func() {
		if resp.Version = req.Version; resp.ErrorCode != 0 {
			resp.MemberID = req.MemberID
		}
	}()
	m, code := c.newMember(req)
	if resp.ErrorCode = code; code != 0 {
		return
	}
	reply, k := m.join, c.coordinator
	var group *liveGroup
	resp.ErrorCode = c.asMember(ctx, req.Group, !m.known, func(g *liveGroup) int16 {
		need := m.size()
		if old := g.member(m.id); old != nil {
			need -= old.size()
		}
		if need > max(k.room, 0) {
			return errGroupMaxSizeReached
		}
		group = g
		return g.join(now(), m, req.ProtocolType)
	})
	if resp.ErrorCode != 0 {
		return
	}
	c.uncharge() // the other members must be able to join
	select {
	case *resp = <-reply:
	case <-ctx.Done():
		k.update(group, func() { group.abandon(now(), reply) })
		resp.ErrorCode = errNotCoordinator
	}
}

// newMember validates a join. The member does not refer to the request's memory.
func (c *call) newMember(req *kmsg.JoinGroupRequest) (*member, int16) {
	m := &member{
		id: req.MemberID, known: req.MemberID != "", clientID: c.clientID, join: make(chan kmsg.JoinGroupResponse, 1),
		session: millis(req.SessionTimeoutMillis), rebalance: millis(req.RebalanceTimeoutMillis),
	}
	switch {
	case req.InstanceID != nil && *req.InstanceID != "": // static membership
		return nil, errUnsupportedVersion
	case m.session < minSession || m.session > maxSession:
		return nil, errInvalidSessionTimeout
	case req.ProtocolType == "" || len(req.ProtocolType) > 255 || len(req.Protocols) > maxProtocols:
		return nil, errInconsistentGroupProtocol
	}
	if m.rebalance <= 0 {
		m.rebalance = m.session
	}
	if !m.known {
		m.id = fmt.Sprintf("%.64s-%s", c.clientID, rand.Text())
	}
	if addr := c.identity.Addr; addr != nil {
		m.host, _, _ = net.SplitHostPort(addr.String())
	}
	for _, p := range req.Protocols {
		m.protocols = append(m.protocols, kmsg.JoinGroupRequestProtocol{Name: p.Name, Metadata: bytes.Clone(p.Metadata)})
	}
	return m, 0
}

func (c *call) syncGroup(ctx context.Context, req *kmsg.SyncGroupRequest, resp *kmsg.SyncGroupResponse) {
	var need int64
	for _, a := range req.GroupAssignment {
		need += int64(len(a.MemberAssignment))
	}
	reply := make(chan kmsg.SyncGroupResponse, 1)
	resp.ErrorCode = c.asMember(ctx, req.Group, false, func(g *liveGroup) int16 {
		if need > max(c.coordinator.room, 0) {
			return errGroupMaxSizeReached
		}
		return g.sync(now(), req, reply)
	})
	if resp.ErrorCode != 0 {
		return
	}
	c.uncharge()
	select {
	case *resp = <-reply:
		resp.Version = req.Version
	case <-ctx.Done():
		resp.ErrorCode = errNotCoordinator
	}
}

func (c *call) heartbeat(ctx context.Context, req *kmsg.HeartbeatRequest, resp *kmsg.HeartbeatResponse) {
	resp.ErrorCode = c.asMember(ctx, req.Group, false, func(g *liveGroup) int16 {
		if _, code := g.check(now(), req.MemberID, req.Generation); code != 0 || g.phase != joining {
			return code
		}
		return errRebalanceInProgress
	})
}

// leaveGroup answers the last member once the group is open to native consumers.
func (c *call) leaveGroup(ctx context.Context, req *kmsg.LeaveGroupRequest, resp *kmsg.LeaveGroupResponse) {
	if req.Version < 3 {
		req.Members = []kmsg.LeaveGroupRequestMember{{MemberID: req.MemberID}}
	}
	leaving := map[string]int16{}
	for _, m := range req.Members {
		leaving[m.MemberID] = errUnknownMemberID
	}
	var released <-chan struct{}
	resp.ErrorCode = c.asMember(ctx, req.Group, false, func(g *liveGroup) int16 {
		g.remove(now(), errUnknownMemberID, func(m *member) bool {
			_, ok := leaving[m.id]
			if ok {
				leaving[m.id] = 0
			}
			return ok
		})
		if len(g.members) == 0 {
			released = g.done
		}
		return 0
	})
	if resp.ErrorCode != 0 {
		return
	}
	for _, m := range req.Members {
		resp.Members = append(resp.Members, kmsg.LeaveGroupResponseMember{MemberID: m.MemberID, InstanceID: m.InstanceID, ErrorCode: leaving[m.MemberID]})
	}
	if req.Version < 3 {
		resp.ErrorCode = leaving[req.MemberID]
	}
	if released != nil {
		select {
		case <-released:
		case <-ctx.Done():
		}
	}
}
