package metastore

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

// askPeersAfter is how long TopicBarrier waits for the local replica alone. A healthy one needs two round trips.
const askPeersAfter = 200 * time.Millisecond

// TopicBarrier is like [Store.Barrier], but only for the State of the given topics. It therefore also succeeds on
// a member whose disk is slow, stalled or full, if another member confirms that none of those states has changed.
// Every error has the outcome Retry. It is safe for concurrent use.
func (s *Store) TopicBarrier(ctx context.Context, topics ...raftlog.Incarnation) error {
	if s.mirror != nil { // it has no disk to wait for
		return s.Barrier(ctx)
	}

	ctx, cancel := context.WithCancel(ctx)
	confirmed := make(chan bool, 1)
	go func() {
		ok := s.peerConfirms(ctx, topics)
		if ok {
			cancel()
		}
		confirmed <- ok
	}()

	err := s.Barrier(ctx)
	cancel()
	if <-confirmed {
		return nil
	}
	return err
}

// peerConfirms reports whether a linearizable read on another member shows the topics in their local states.
func (s *Store) peerConfirms(ctx context.Context, topics []raftlog.Incarnation) bool {
	stalled := s.config.Host != nil && s.config.Host.Stalled() > 0
	if !stalled && clock.Sleep(ctx, askPeersAfter, nil) != nil {
		return false
	}

	q := mirrorRequest{linearizable: true}
	local := map[raftlog.Incarnation]*Topic{}
	s.machine.read(func(c *catalog) {
		q.since = s.machine.mu.at.Index
		for _, i := range topics {
			local[i] = c.topics[i]
		}
	})

	leader, _ := s.Leader()
	for _, peer := range peersToAsk(s.Members(), s.config.Node, leader) {
		attempt, cancel := clock.CancelAfter(ctx, s.config.AttemptTimeout)
		u, err := s.fetchUpdate(attempt, peer, q)
		cancel()

		if err == nil || ctx.Err() != nil {
			return err == nil && u.keepsStates(local)
		}
	}
	return false
}

// peersToAsk returns the other members. The leader comes first, because it saves a round trip. None is left out as
// dead, because a replica that applies nothing does not learn of its return.
func peersToAsk(members []Member, self, leader raftlog.NodeID) (peers []raftlog.NodeID) {
	for _, m := range members {
		switch m.Node {
		case self:
		case leader:
			peers = slices.Insert(peers, 0, m.Node)
		default:
			peers = append(peers, m.Node)
		}
	}
	return peers
}

// keepsStates reports whether each topic exists before the update, and has the same state after it.
func (u *mirrorUpdate) keepsStates(before map[raftlog.Incarnation]*Topic) bool {
	for i, old := range before {
		listed := slices.IndexFunc(u.topics, func(t *Topic) bool { return t.Incarnation == i })

		switch {
		case old == nil, slices.Contains(u.deleted, i):
			return false
		case listed < 0 && u.complete: // such an update lists no deletions
			return false
		case listed >= 0 && u.topics[listed].State != old.State:
			return false
		}
	}
	return true
}
