package move

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

// A partition's first replica is its preferred leader, and placement spreads those evenly.
// After an outage one node often leads nearly everything, so leaders transfer back, a few at a
// time, once the preferred leader is stable again.
//
// If all nodes were stopped in turn, the last one wins every election at the next start. No node has
// failed then, so those leaderships return sooner, and together.
const (
	handBackEvery = 2 * time.Second
	// In each pass, a node transfers 1/handBackShare of the partitions that it leads without
	// being their preferred leader, but at least handBackAtOnce and at most maxHandBacks.
	handBackAtOnce = 4
	handBackShare  = 8
	maxHandBacks   = 256

	// ledFor is how long this node must lead before a transfer, so that the group settles after
	// an election.
	ledFor = 15 * time.Second
	// ledAtStartFor replaces it after a start, so that no transfer pauses a program's first writes.
	ledAtStartFor = time.Second
	// handBackAgain is the pause after a failed transfer.
	handBackAgain = time.Minute
)

// ledPartition is a partition that this node leads.
type ledPartition struct {
	wire.Address
	led           time.Duration // how long this node has led continuously
	first         bool          // this node has known no other leader since it opened the replica
	here          bool          // this node is the preferred leader
	preferred     storage.ReplicaID
	node          storage.NodeID // of the preferred leader
	stays         bool           // the preferred leader's node is neither dead nor draining
	voter         bool           // the preferred leader is a voter
	sinceContact  int            // ticks since the preferred leader responded; negative: never
	sinceCaughtUp int
	presentTicks  int           // limit for sinceContact and sinceCaughtUp
	busy          bool          // a move, configuration change, transfer or deletion is in progress
	failed        time.Duration // since the last attempt that failed; 0: none
}

// recent reports whether sinceContact or sinceCaughtUp is within its limit.
func (p *ledPartition) recent(ticks int) bool { return ticks >= 0 && ticks <= p.presentTicks }

// justStarted reports whether the leadership was won at a start, less than ledFor ago. A preferred leader that
// returns later gets its leaderships gradually, as after any outage.
func (p *ledPartition) justStarted() bool { return p.first && p.led < ledFor }

// settled reports whether this node has led for long enough to transfer.
func (p *ledPartition) settled() bool { return p.led >= ledFor || (p.first && p.led >= ledAtStartFor) }

// handsBack reports whether the preferred leader can take over now.
func (p *ledPartition) handsBack() bool {
	return !p.here && p.stays && p.voter && !p.busy && p.settled() &&
		p.recent(p.sinceContact) && p.recent(p.sinceCaughtUp) && (p.failed == 0 || p.failed >= handBackAgain)
}

// handBacks chooses the leaderships to transfer: up to limit, the longest held first, and those that were just
// won at a start. They are at most maxHandBacks.
func handBacks(led []ledPartition, limit int) []ledPartition {
	led = slices.DeleteFunc(slices.Clone(led), func(p ledPartition) bool { return !p.handsBack() })
	slices.SortFunc(led, func(a, b ledPartition) int {
		return cmp.Or(cmp.Compare(b.led, a.led),
			slices.Compare(a.Incarnation[:], b.Incarnation[:]), cmp.Compare(a.Partition, b.Partition))
	})

	var chosen []ledPartition
	for i, p := range led {
		if i < limit || p.justStarted() {
			chosen = append(chosen, p)
		}
	}
	return chosen[:min(len(chosen), maxHandBacks)]
}
