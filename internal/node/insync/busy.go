package insync

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/raftlog"
)

// Members that get one signal do not finish their work at the same moment. If the first two of three closed at
// once, the third could not acknowledge its jobs or deliver its records. So a member that closes keeps its
// replicas running for a moment, but only while another member is busy and would lose a majority.
//
// A member reports that it is closing before it asks the others. Of two that close at once, at least one
// therefore sees the other.

const (
	// BusyTimeout bounds the wait, because a busy member may have no intention of stopping.
	BusyTimeout = 3 * time.Second
	// busyInterval is the pause between two checks.
	busyInterval = 25 * time.Millisecond
	// briefTimeout is how long a member may take to respond before it counts as down.
	briefTimeout = 500 * time.Millisecond
)

// An AskBrief returns the brief of another member.
type AskBrief func(context.Context, raftlog.NodeID) (status.Brief, error)

// AwaitBusy waits while the stop of self would cost a majority and another member is busy. It gives up after
// BusyTimeout, or when ctx ends.
func AwaitBusy(ctx context.Context, v View, self raftlog.NodeID, ask AskBrief) {
	ctx, cancel := clock.CancelAfter(ctx, BusyTimeout)
	defer cancel()

	for neededByBusy(v, self, briefsOfOthers(ctx, v, self, ask)) {
		if clock.Sleep(ctx, busyInterval, nil) != nil {
			return
		}
	}
}

// briefsOfOthers returns the briefs of the other members that respond.
func briefsOfOthers(ctx context.Context, v View, self raftlog.NodeID, ask AskBrief) map[raftlog.NodeID]status.Brief {
	ctx, cancel := clock.CancelAfter(ctx, briefTimeout)
	defer cancel()

	briefs := map[raftlog.NodeID]status.Brief{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, m := range v.Members {
		if m.Node == self {
			continue
		}
		calls.Go(func() {
			if b, err := ask(ctx, m.Node); err == nil {
				mu.Lock()
				defer mu.Unlock()
				briefs[m.Node] = b
			}
		})
	}
	calls.Wait()
	return briefs
}

// neededByBusy reports whether another member is busy, and a group would lose its majority without self and
// the other members that are closing.
func neededByBusy(v View, self raftlog.NodeID, others map[raftlog.NodeID]status.Brief) bool {
	busy := false
	for _, b := range others {
		busy = busy || b.Busy
	}
	if !busy {
		return false
	}

	runs := func(node raftlog.NodeID) bool {
		_, responded := others[node]
		return responded || node == self
	}
	stays := func(node raftlog.NodeID) bool { return runs(node) && !others[node].Closing }

	// A group of one or two voters survives no stop, so waiting for it would delay every restart.
	loses := func(voters []raftlog.NodeID) bool {
		return len(voters) >= 3 && standing.Majority(voters, runs) && needs(voters, self, stays)
	}

	for p := range v.partitions {
		if loses(nodesOf(p.Replicas)) {
			return true
		}
	}
	return slices.ContainsFunc(v.metadataVoters(), loses)
}
