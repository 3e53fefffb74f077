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
	// handBackAgain is the pause after a failed transfer.
	handBackAgain = time.Minute
)

// ledPartition is a partition that this node leads.
type ledPartition struct {
	wire.Address
	led           time.Duration // how long this node has led continuously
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

// handsBack reports whether the preferred leader can take over now.
func (p *ledPartition) handsBack() bool {
	return !p.here && p.stays && p.voter && !p.busy && p.led >= ledFor &&
		p.recent(p.sinceContact) && p.recent(p.sinceCaughtUp) && (p.failed == 0 || p.failed >= handBackAgain)
}

// handBacks chooses up to limit leaderships to transfer, the longest held first.
func handBacks(led []ledPartition, limit int) []ledPartition {
	led = slices.DeleteFunc(slices.Clone(led), func(p ledPartition) bool { return !p.handsBack() })
	slices.SortFunc(led, func(a, b ledPartition) int {
		return cmp.Or(cmp.Compare(b.led, a.led),
			slices.Compare(a.Incarnation[:], b.Incarnation[:]), cmp.Compare(a.Partition, b.Partition))
	})
	return led[:min(len(led), limit)]
}
