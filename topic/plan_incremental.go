package topic

import (
	"slices"

	"github.com/stelelog/stele/metastore"
)

// planMemo lets the planner skip topics that needed no move and have not changed.
// Apart from load balance, whether a partition needs a move depends only on its
// topic, the members and the policy.
type planMemo struct {
	cursor  metastore.TopicCursor
	settled bool // the last plan was empty, with no move under way
	members []metastore.Member
	policy  planPolicy
}

// planned returns the moves to start now.
func (m *Manager) planned(memo *planMemo) []PlannedMove {
	meta := m.cfg.Meta
	changes, _ := meta.TopicChanges(&memo.cursor)
	members := meta.Members()
	policy := planPolicy{shrink: meta.ClusterVersion() >= versionOfResizing, balance: !m.cfg.NoBalance}
	policy.lost, _ = m.lostNodes(members)
	if memo.holdsFor(members, policy) && needNoMoves(changes, members, policy) && (!policy.balance || m.balanced(members)) {
		return nil
	}
	p := newPlanner(members, meta.Topics())
	moves := p.run(metastore.MaxMoves, policy).Moves
	memo.settled, memo.members, memo.policy = len(moves)+p.underWay == 0, members, policy
	return moves
}

func (memo *planMemo) holdsFor(members []metastore.Member, policy planPolicy) bool {
	return memo.settled && memo.policy.shrink == policy.shrink && slices.Equal(memo.policy.lost, policy.lost) &&
		slices.EqualFunc(memo.members, members, func(a, b metastore.Member) bool {
			a.Liveness.Stamp = b.Liveness.Stamp // ignore heartbeats
			return a == b
		})
}

// needNoMoves reports whether the changed topics are at rest, ignoring load balance.
func needNoMoves(changes []metastore.TopicChange, members []metastore.Member, policy planPolicy) bool {
	var topics []metastore.Topic
	for _, c := range changes {
		if c.New != nil {
			topics = append(topics, *c.New)
		}
	}
	p := newPlanner(members, topics)
	if policy.balance {
		p.spread(metastore.MaxMoves)
	}
	policy.balance = false
	return len(p.run(metastore.MaxMoves, policy).Moves)+p.underWay == 0
}

// balanced reports whether the members that accept replicas differ by at most one.
func (m *Manager) balanced(members []metastore.Member) bool {
	var loads []uint64
	for _, member := range members {
		if member.Liveness.Dead || member.Liveness.Draining() {
			continue
		}
		replicas, _, err := m.cfg.Meta.Load(member.Node)
		if err != nil {
			return false
		}
		loads = append(loads, replicas)
	}
	return len(loads) == 0 || slices.Max(loads)-slices.Min(loads) < 2
}
