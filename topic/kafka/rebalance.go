package kafka

import (
	"bytes"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/topic/internal/groupstate"
)

const (
	// gatherDelay lets members that start together share a group's first generation.
	gatherDelay = 500 * time.Millisecond

	minSession   = time.Second
	maxSession   = time.Hour
	maxProtocols = 32
	// memberOverhead estimates a member's memory besides its names and metadata.
	memberOverhead = 1 << 10
)

// A phase is a step of Kafka's classic rebalance protocol.
type phase uint8

const (
	joining   phase = iota // waiting for all members to join
	assigning              // waiting for the leader's assignment
	fencing                // waiting until the previous generation can no longer commit
	stable
)

func (p phase) String() string {
	return [...]string{"PreparingRebalance", "CompletingRebalance", "CompletingRebalance", "Stable"}[p]
}

// A membership is the state of the rebalance protocol for one group. It does no I/O
// and reads no clock. The caller serializes its methods and follows each with tick.
type membership struct {
	phase        phase
	generation   int32
	protocolType string
	protocol     string
	members      []*member // the first is the leader
	notBefore    time.Time // joining does not end earlier
	deadline     time.Time // of joining or assigning
}

type member struct {
	id, clientID, host string
	session, rebalance time.Duration
	protocols          []kmsg.JoinGroupRequestProtocol
	assignment         []byte
	heard              time.Time
	known              bool // it has been told its ID

	// The response that the member waits for, if any. The channel has room for it.
	join chan kmsg.JoinGroupResponse
	sync chan kmsg.SyncGroupResponse
}

func (m *member) metadata(protocol string) (metadata []byte, ok bool) {
	for _, p := range m.protocols {
		if p.Name == protocol {
			return p.Metadata, true
		}
	}
	return nil, false
}

// size estimates the member's memory.
func (m *member) size() int64 {
	n := memberOverhead + len(m.clientID) + len(m.assignment)
	for _, p := range m.protocols {
		n += 64 + len(p.Name) + len(p.Metadata)
	}
	return int64(n)
}

// interrupt answers the member's waiting request with an error.
func (m *member) interrupt(at time.Time, code int16) {
	if m.join != nil {
		m.join <- kmsg.JoinGroupResponse{ErrorCode: code, Generation: -1}
	}
	if m.sync != nil {
		m.sync <- kmsg.SyncGroupResponse{ErrorCode: code}
	}
	if m.join != nil || m.sync != nil {
		m.join, m.sync, m.heard = nil, nil, at
	}
}

func (g *membership) member(id string) *member {
	if i := slices.IndexFunc(g.members, func(m *member) bool { return m.id == id }); i >= 0 {
		return g.members[i]
	}
	return nil
}

// supported reports whether all members but one support a protocol.
func (g *membership) supported(protocol string, except *member) bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool {
		_, ok := m.metadata(protocol)
		return !ok && m != except
	})
}

// join adds m, or replaces the member of its ID, and starts a rebalance. Unless it
// returns an error code, m.join receives a response.
func (g *membership) join(at time.Time, m *member, protocolType string) int16 {
	old := g.member(m.id)
	switch {
	case m.known && old == nil:
		return errUnknownMemberID
	case old == nil && len(g.members) >= groupstate.MaxMembers:
		return errGroupMaxSizeReached
	case len(g.members) > 0 && protocolType != g.protocolType,
		!slices.ContainsFunc(m.protocols, func(p kmsg.JoinGroupRequestProtocol) bool { return g.supported(p.Name, old) }):
		return errInconsistentGroupProtocol
	}
	if len(g.members) == 0 {
		g.protocolType, g.notBefore, g.deadline = protocolType, at.Add(gatherDelay), at.Add(m.rebalance)
	}
	if m.heard = at; old == nil {
		g.members = append(g.members, m)
	} else {
		old.interrupt(at, errRebalanceInProgress)
		*old = *m
	}
	g.rebalance(at)
	return 0
}

// rebalance begins the joining phase, unless the group is in it.
func (g *membership) rebalance(at time.Time) {
	if g.phase == joining {
		return
	}
	g.phase, g.deadline = joining, at.Add(g.patience())
	for _, m := range g.members {
		if m.sync != nil {
			m.interrupt(at, errRebalanceInProgress)
		}
	}
}

// patience is the longest rebalance timeout of any member.
func (g *membership) patience() (d time.Duration) {
	for _, m := range g.members {
		d = max(d, m.rebalance)
	}
	return d
}

// remove removes the members for which gone is true, and answers them with code.
func (g *membership) remove(at time.Time, code int16, gone func(*member) bool) {
	n := len(g.members)
	g.members = slices.DeleteFunc(g.members, func(m *member) bool {
		if !gone(m) {
			return false
		}
		m.interrupt(at, code)
		return true
	})
	if len(g.members) < n {
		g.rebalance(at)
	}
}

// abandon notes that the connection of a waiting join has closed.
func (g *membership) abandon(at time.Time, join chan kmsg.JoinGroupResponse) {
	g.remove(at, errUnknownMemberID, func(m *member) bool { return m.join == join && !m.known })
	for _, m := range g.members {
		if m.join == join {
			m.interrupt(at, errRebalanceInProgress)
		}
	}
}

// check renews the session of a member of the current generation.
func (g *membership) check(at time.Time, id string, generation int32) (*member, int16) {
	m := g.member(id)
	switch {
	case m == nil:
		return nil, errUnknownMemberID
	case generation != g.generation:
		return nil, errIllegalGeneration
	}
	m.heard = at
	return m, 0
}

// sync takes the assignments if they come from the leader. Unless it returns an error
// code, reply receives a response.
func (g *membership) sync(at time.Time, req *kmsg.SyncGroupRequest, reply chan kmsg.SyncGroupResponse) int16 {
	m, code := g.check(at, req.MemberID, req.Generation)
	switch {
	case code != 0:
		return code
	case g.phase == joining:
		return errRebalanceInProgress
	case req.Protocol != nil && *req.Protocol != g.protocol, req.ProtocolType != nil && *req.ProtocolType != g.protocolType:
		return errInconsistentGroupProtocol
	}
	m.interrupt(at, errRebalanceInProgress)
	m.sync = reply
	if g.phase == assigning && m == g.members[0] {
		assignments := make(map[string][]byte, len(g.members))
		for _, a := range req.GroupAssignment {
			assignments[a.MemberID] = a.MemberAssignment
		}
		for _, m := range g.members {
			m.assignment = bytes.Clone(assignments[m.id])
		}
		g.phase = fencing
	}
	return 0
}

// fenced notes that no generation before the given one can commit any more.
func (g *membership) fenced(generation int32) {
	if g.phase == fencing && g.generation == generation {
		g.phase = stable
	}
}

// tick expires members, sends the responses that are due, and returns the time until
// it must be called again.
func (g *membership) tick(at time.Time) time.Duration {
	late := g.phase <= assigning && !at.Before(g.deadline)
	g.remove(at, errUnknownMemberID, func(m *member) bool {
		return m.join == nil && m.sync == nil && (late || at.Sub(m.heard) >= m.session)
	})
	absent := slices.ContainsFunc(g.members, func(m *member) bool { return m.join == nil })
	if g.phase == joining && len(g.members) > 0 && !absent && !at.Before(g.notBefore) {
		g.nextGeneration(at)
	}
	wait := maxSession
	if g.phase == joining && at.Before(g.notBefore) {
		wait = g.notBefore.Sub(at)
	} else if g.phase <= assigning {
		wait = g.deadline.Sub(at)
	}
	for _, m := range g.members {
		if g.phase == stable && m.sync != nil {
			m.sync <- kmsg.SyncGroupResponse{ProtocolType: new(g.protocolType), Protocol: new(g.protocol), MemberAssignment: m.assignment}
			m.sync, m.heard = nil, at
		}
		if m.join == nil && m.sync == nil {
			wait = min(wait, m.session-at.Sub(m.heard))
		}
	}
	return wait
}

// nextGeneration answers all joins. The protocol is the first in the leader's order
// that all members support; join ensures that there is one.
func (g *membership) nextGeneration(at time.Time) {
	leader := g.members[0]
	i := slices.IndexFunc(leader.protocols, func(p kmsg.JoinGroupRequestProtocol) bool { return g.supported(p.Name, nil) })
	g.generation++
	g.phase, g.protocol, g.deadline = assigning, leader.protocols[i].Name, at.Add(g.patience())
	for _, m := range g.members {
		resp := kmsg.JoinGroupResponse{Generation: g.generation, ProtocolType: new(g.protocolType), Protocol: new(g.protocol), LeaderID: leader.id, MemberID: m.id}
		if m == leader {
			for _, other := range g.members {
				metadata, _ := other.metadata(g.protocol)
				resp.Members = append(resp.Members, kmsg.JoinGroupResponseMember{MemberID: other.id, ProtocolMetadata: metadata})
			}
		}
		m.join <- resp
		m.join, m.heard, m.known, m.assignment = nil, at, true, nil
	}
}
