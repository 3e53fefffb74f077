package raftlog

import (
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// readRoute is how a leader treats the ReadIndex request of another replica.
type readRoute uint8

const (
	routePostpone   readRoute = iota // keep it until the leader has committed in its term
	routeHeartbeats                  // pass it to raft, which responds after a round of heartbeats
	routeRespond                     // respond at once
)

// routeRead decides how a leader treats a follower's ReadIndex request. conf is the configuration
// that the leader has applied, and committed reports whether it has committed an entry of its term.
//
// Once it has, its commit index covers all commits of its term T and of earlier terms. What remains
// is to rule out that a later leader was elected before the read began. Raft's heartbeats do that
// by finding a quorum of conf that has not passed T at some time after the read began. If the
// leader and the follower are a quorum, the request and its response show the same:
//
//   - The leader is in T when it handles the request, which was sent after the read began.
//   - The follower has not passed T when it accepts the response, because the response carries T
//     and raft ignores a message of an earlier term. Every release of this package does so.
//
// A later leader needs the vote of one of the two, and a vote is sent only once its term is
// durable. No clock is involved. The other cases are:
//
//	the follower is behind T    it has not voted after T either
//	pre-vote                    changes no term and elects no leader
//	a vote is not yet durable   it has not been sent, so it has elected no leader
//	leadership transfer         the successor needs votes like any other candidate
//	late or repeated messages,  a response confirms only the reads that preceded its request, in
//	a restarted follower        the same process; see readRounds
//	a forwarded request         it keeps its sender, who alone receives the response
//	a change that the leader    the first later leader is elected under conf or under a configuration
//	has not applied             next to it, whose quorums all overlap those of conf. Raft's heartbeats
//	                            rely on that too. The follower's own configuration plays no part
//	a replaced disk             the new replica has a new ID, and votes only once it is promoted
//	forced recovery             the survivor continues in a term far above T
//
// In a joint configuration, a replica that has not applied the change can be elected by the outgoing
// voters alone. Such a configuration is brief, so its reads are simply left to raft.
func routeRead(conf ConfState, leader, follower ReplicaID, committed bool) readRoute {
	if !committed {
		return routePostpone
	}

	bothVote := slices.Contains(conf.Voters, leader) && slices.Contains(conf.Voters, follower)
	if bothVote && len(conf.Voters) <= 3 && !isJoint(conf) {
		return routeRespond
	}
	return routeHeartbeats
}

// takeRead handles a ReadIndex request on a leader. It returns false if raft must handle it.
func (c *Core) takeRead(m *pb.Message) bool {
	switch routeRead(c.conf, c.self, ReplicaID(m.GetFrom()), c.leaderActive()) {
	case routePostpone:
		c.reads.postpone(m)
		return true
	case routeRespond:
		// A muted leader must send nothing, so that the others hold an election.
		if !c.resignation.muted && c.stillLeads() {
			c.respondToRead(m)
			return true
		}
	}
	return false
}

// stillLeads reports whether raft leads the term of the last Ready. It may have stepped down since.
func (c *Core) stillLeads() bool {
	var now raft.BasicStatus
	c.guard("status", func() error {
		now = c.node.BasicStatus()
		return nil
	})
	return now.RaftState == raft.StateLeader && Term(now.GetTerm()) == c.hard.Term
}

// respondToRead confirms a read at the commit index of the last Ready. Raft may have committed more
// since, but no caller or replica knows that yet. The messages wait for no write, because a leader's
// term is durable.
func (c *Core) respondToRead(request *pb.Message) {
	to := ReplicaID(request.GetFrom())
	c.heartbeatForRead(to)

	c.out = append(c.out, &pb.Message{
		Type:    pb.MsgReadIndexResp.Enum(),
		From:    new(uint64(c.self)),
		To:      new(uint64(to)),
		Term:    new(uint64(c.hard.Term)),
		Index:   new(uint64(c.hard.Commit)),
		Entries: request.GetEntries(),
	})
}

// heartbeatForRead sends a heartbeat to a follower that may not have reached the commit index, which
// its read must wait for. The heartbeat confirms nothing. It overtakes an append that announces the
// commit and is delayed or queued behind entries, and its response makes raft resend lost entries.
func (c *Core) heartbeatForRead(to ReplicaID) {
	// As in raft, a heartbeat commits only entries that the follower has acknowledged.
	commit := min(c.hard.Commit, c.contacts.match(to))
	if p := c.contacts.find(to); p != nil {
		if p.readCommit == c.hard.Commit {
			return
		}
		p.readCommit = commit
	}

	c.out = append(c.out, &pb.Message{
		Type:   pb.MsgHeartbeat.Enum(),
		From:   new(uint64(c.self)),
		To:     new(uint64(to)),
		Term:   new(uint64(c.hard.Term)),
		Commit: new(uint64(commit)),
	})
}
