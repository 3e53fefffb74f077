package sim

import (
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// A stale read needs a leader that is deposed without knowing it, and a reader that still reaches
// that leader. Other faults almost never bring that about: they isolate one node, and an isolated
// leader steps down about when its successor is elected.
//
// A split cuts off a leader together with at most one other node, and stops the clocks of both,
// because no read may depend on a clock. It begins at a commit, before the leader announces it. So
// the others may elect a leader that has a lower commit index, or the previous configuration.

const (
	splitTime    = 3 * electionTime // enough for the others to elect a leader and commit
	splitReadGap = 50 * millisecond // between reads on each replica

	splitAtEntry  = 0.05 // chance that a commit begins a split
	splitAtChange = 0.1  // the same if it includes a configuration change
	splitAtJoint  = 0.9  // the same if that change enters a joint configuration
)

// split is the split in progress, if any.
type split struct {
	nodes []*node // that are cut off
}

func (s *split) holds(n *node) bool { return slices.Contains(s.nodes, n) }

// drawSplits picks the faults that accompany splits. They are few, so that elections succeed.
func (w *world) drawSplits() {
	f := &w.faults
	f.splits = true
	f.every = second
	f.lastFor = []int64{50 * millisecond}
	f.clientEvery = 30 * millisecond
	f.memberEvery = 150 * millisecond

	f.replaceOnly = w.chance(0.7)
	f.power = w.chance(0.5)
	f.transfer = w.chance(0.5)
	f.lazy = w.chance(0.5)
	if w.chance(0.5) {
		f.double = 0.05
		f.late = 0.01
		f.ghostEvery = 20 * millisecond
		w.after(f.ghostEvery, event{kind: evGhost})
	}
}

// splitAtCommit may begin a split. The commit index of the leader r has just advanced.
func (w *world) splitAtCommit(r *replica) {
	if !w.faults.splits || len(w.split.nodes) > 0 {
		return
	}

	chance := splitAtEntry
	companions := everyone(r.status.Conf)
	if learners := r.status.Conf.Learners; len(learners) > 0 && w.chance(0.5) {
		companions = learners
	}
	for _, e := range r.fx.Apply {
		switch {
		case e.Conf == nil:
		case len(e.Conf.VotersOutgoing) == 0:
			chance = splitAtChange
		default:
			// A new voter leaves the most outgoing voters on the other side.
			chance = splitAtJoint
			if added := notIn(e.Conf.Voters, e.Conf.VotersOutgoing); len(added) > 0 {
				companions = added
			}
		}
	}
	if !w.chance(chance) {
		return
	}

	// If the leader draws itself, it is cut off alone.
	companion := r.g.byID(uint64(companions[w.rng.IntN(len(companions))]))
	w.beginSplit(r, companion)
}

func notIn(ids, others []raftlog.ReplicaID) []raftlog.ReplicaID {
	return slices.DeleteFunc(slices.Clone(ids), func(id raftlog.ReplicaID) bool { return slices.Contains(others, id) })
}

func (w *world) beginSplit(leader, companion *replica) {
	w.trace.note(w.now, leader.name, "is cut off with", uint64(companion.id), 0, 0, 0)
	w.split.nodes = []*node{leader.n, companion.n}
	for _, from := range w.nodes {
		for _, to := range w.nodes {
			w.net.cut[from.index][to.index] = w.split.holds(from) != w.split.holds(to)
		}
	}

	readAll := func() {
		for _, r := range leader.g.kept {
			w.read(r)
		}
	}
	for d := splitReadGap; d < splitTime; d += splitReadGap {
		w.after(d, event{kind: evHeal, heal: readAll})
	}
	w.after(splitTime, event{kind: evHeal, heal: w.endSplit})
}

// endSplit heals all cuts, and lets all clocks run.
func (w *world) endSplit() {
	w.split.nodes = nil
	w.net.healAll()
}
