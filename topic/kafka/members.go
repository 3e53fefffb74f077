package kafka

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/feature/group/groupstate"
)

// This file handles the requests of a group's members.

// The values of FindCoordinatorRequest.CoordinatorType.
const (
	groupCoordinator       = 0
	transactionCoordinator = 1
)

func (c *call) findCoordinator(ctx context.Context, req *kmsg.FindCoordinatorRequest, resp *kmsg.FindCoordinatorResponse) {
	var e *endpoint
	var err error
	switch req.CoordinatorType {
	case groupCoordinator:
		e, err = c.findGroupCoordinator(ctx, req.CoordinatorKey)
	case transactionCoordinator:
		e, err = c.findTransactionCoordinator(ctx, req)
	default:
		err = refuse(errInvalidRequest, "coordinator type %d is not supported", req.CoordinatorType)
	}

	if err != nil {
		resp.ErrorCode = groupCodeOf(err)
		resp.ErrorMessage = messageOf(err)
		resp.NodeID = -1
		resp.Port = -1
		return
	}

	resp.NodeID = brokerID(e.node)
	resp.Host = e.host
	resp.Port = e.port
}

func (c *call) findGroupCoordinator(ctx context.Context, name string) (*endpoint, error) {
	if err := c.checkGroup(ctx, Describe, name); err != nil {
		return nil, err
	}
	if err := c.coordinator.prepare(ctx); err != nil { // as in Kafka, this creates the topic that holds the groups
		return nil, err
	}
	e, _, err := c.coordinator.locate(ctx, name)
	return e, err
}

// asMember authorizes a member's request and calls f for its group.
func (c *call) asMember(ctx context.Context, group string, f func(*liveGroup) int16) int16 {
	ctx, cancel := withTimeout(ctx, requestTimeout)
	defer cancel()
	if err := c.checkGroup(ctx, Read, group); err != nil {
		return groupCodeOf(err)
	}
	return c.coordinator.with(ctx, group, f)
}

func (c *call) joinGroup(ctx context.Context, req *kmsg.JoinGroupRequest, resp *kmsg.JoinGroupResponse) {
	defer func() {
		resp.Version = req.Version
		if resp.ErrorCode != 0 && resp.ErrorCode != errMemberIDRequired {
			resp.MemberID = req.MemberID
		}
	}()

	brief, cancel := withTimeout(ctx, requestTimeout)
	defer cancel()
	if resp.ErrorCode = groupCodeOf(c.checkGroup(brief, Read, req.Group)); resp.ErrorCode != 0 {
		return
	}

	m, code := c.newMember(req)
	resp.ErrorCode = code
	if code != 0 {
		return
	}

	reply := m.join
	k := c.coordinator
	var group *liveGroup
	resp.ErrorCode = k.with(brief, req.Group, func(g *liveGroup) int16 {
		if m.known && m.Instance == "" && k.redeemLocked(req.Group, m.ID) {
			m.known = false
		}

		old, code := g.admit(m, req.ProtocolType)
		need := m.size()
		if old != nil {
			need -= old.size()
		}

		switch {
		case code != 0:
			return code
		case need > max(k.room, 0):
			return errGroupMaxSizeReached
		case req.MemberID == "" && m.Instance == "" && req.Version >= 4:
			k.inviteLocked(req.Group, m.ID, time.Now().Add(m.SessionTimeout))
			resp.MemberID = m.ID
			return errMemberIDRequired
		}

		group = g
		return g.join(time.Now(), m, req.ProtocolType)
	})
	if resp.ErrorCode != 0 {
		return
	}

	c.uncharge() // the other members must be able to join
	select {
	case *resp = <-reply:
	case <-ctx.Done():
		k.update(group, func() { group.abandon(time.Now(), reply) })
		resp.ErrorCode = errNotCoordinator
	}
}

// newMember validates a join. The member does not refer to the request's memory.
func (c *call) newMember(req *kmsg.JoinGroupRequest) (*member, int16) {
	m := &member{
		known:   req.MemberID != "",
		canSkip: req.Version >= 9,
		join:    make(chan kmsg.JoinGroupResponse, 1),
		Client: groupstate.Client{
			ID:               req.MemberID,
			Instance:         identityOf("", req.InstanceID, 0).instance,
			Name:             c.clientID,
			SessionTimeout:   millis(req.SessionTimeoutMillis),
			RebalanceTimeout: millis(req.RebalanceTimeoutMillis),
		},
	}

	long := func(p kmsg.JoinGroupRequestProtocol) bool { return len(p.Name) > groupstate.MaxProtocol }
	switch {
	case m.SessionTimeout < c.cfg.MinSessionTimeout || m.SessionTimeout > maxSession:
		return nil, errInvalidSessionTimeout
	case len(m.Instance) > math.MaxInt16: // older versions of the responses could not hold it
		return nil, errInvalidRequest
	case req.ProtocolType == "" || len(req.ProtocolType) > groupstate.MaxProtocol,
		len(req.Protocols) > maxProtocols || slices.ContainsFunc(req.Protocols, long):
		return nil, errInconsistentGroupProtocol
	}

	if m.RebalanceTimeout <= 0 {
		m.RebalanceTimeout = m.SessionTimeout
	}
	if !m.known { // leaders sort members by ID, and tools show it
		m.ID = fmt.Sprintf("%.249s-%s", cmp.Or(m.Instance, c.clientID), rand.Text())
	}
	if addr := c.identity.Addr; addr != nil {
		m.Host, _, _ = net.SplitHostPort(addr.String())
	}
	for _, p := range req.Protocols {
		m.Protocols = append(m.Protocols, groupstate.Protocol{Name: p.Name, Metadata: bytes.Clone(p.Metadata)})
	}
	return m, 0
}

func (c *call) syncGroup(ctx context.Context, req *kmsg.SyncGroupRequest, resp *kmsg.SyncGroupResponse) {
	var need int64
	for _, a := range req.GroupAssignment {
		need += int64(len(a.MemberAssignment))
	}

	reply := make(chan kmsg.SyncGroupResponse, 1)
	resp.ErrorCode = c.asMember(ctx, req.Group, func(g *liveGroup) int16 {
		if need > max(c.coordinator.room, 0) {
			return errGroupMaxSizeReached
		}
		return g.sync(time.Now(), req, reply)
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

// heartbeat renews a session when the request arrives, although the response must wait
// for those of earlier requests.
func (c *call) heartbeat(req *kmsg.HeartbeatRequest) {
	resp := req.ResponseKind().(*kmsg.HeartbeatResponse)
	c.answer(resp, nil)

	ctx, cancel := withTimeout(c.ctx, requestTimeout)
	defer cancel()
	if resp.ErrorCode = groupCodeOf(c.checkGroup(ctx, Read, req.Group)); resp.ErrorCode != 0 {
		return
	}

	beat := func(g *liveGroup) int16 {
		return g.heartbeat(time.Now(), identityOf(req.MemberID, req.InstanceID, req.Generation))
	}
	if code, ok := c.coordinator.withLive(req.Group, beat); ok && code == 0 {
		return
	}

	c.finish = func() (kmsg.Response, error) { // an earlier request may change the answer
		ctx, cancel := withTimeout(c.ctx, requestTimeout)
		defer cancel()
		resp.ErrorCode = c.coordinator.with(ctx, req.Group, beat)
		return resp, nil
	}
}

// leaveGroup answers the last member once the group is open to native consumers.
func (c *call) leaveGroup(ctx context.Context, req *kmsg.LeaveGroupRequest, resp *kmsg.LeaveGroupResponse) {
	if req.Version < 3 {
		req.Members = []kmsg.LeaveGroupRequestMember{{MemberID: req.MemberID}}
	}

	resp.ErrorCode = c.asMember(ctx, req.Group, func(g *liveGroup) int16 {
		for _, m := range req.Members {
			out := kmsg.LeaveGroupResponseMember{MemberID: m.MemberID, InstanceID: m.InstanceID}
			if !c.coordinator.redeemLocked(req.Group, m.MemberID) {
				out.ErrorCode = g.leave(time.Now(), m.MemberID, identityOf("", m.InstanceID, 0).instance)
			}
			resp.Members = append(resp.Members, out)
		}
		return 0
	})
	if resp.ErrorCode != 0 {
		return
	}

	if req.Version < 3 {
		resp.ErrorCode = resp.Members[0].ErrorCode
	}
	c.coordinator.awaitRelease(ctx, req.Group)
}
