package pebblestore

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// A chain is a set of tables in level 0 that are connected by overlaps. Rising keys with updates of the
// latest make a long one, which Pebble leaves alone up to 500 tables, because it is not deep. But each of its
// tables is a sublevel that scans must open, and compacting that many at once would hold up writers.
//
// A lower L0CompactionFileThreshold is no remedy. Pebble compacts the deepest tables first, so the chain
// would stay, and other keys would be rewritten after every flush.

// chainSublevels is the number of sublevels from which the longest chain is compacted.
const chainSublevels = 2 * compactedDepth

// compactChainIfDue starts the compaction of a long chain, unless one is in progress. It does not block.
func (e *engine) compactChainIfDue(m *pebble.Metrics) {
	// Compact may begin a new memtable. If it had to wait for a flush first, it would block commits meanwhile.
	if flushIsBehind(m) {
		return
	}
	if m.Levels[0].Sublevels < chainSublevels || !e.compactingChain.CompareAndSwap(false, true) {
		return
	}

	go func() {
		defer e.compactingChain.Store(false)
		_ = e.guard.Run(e.compactChain) // the next call tries again, and the guard counts failed compactions
	}()
}

func (e *engine) compactChain() error {
	levels, err := e.pebble.SSTables()
	if err != nil {
		return err
	}

	// Pebble itself removes the sublevels that are due to depth.
	chain := longestChain(levels[0])
	if len(chain) < chainSublevels || depthOf(chain) >= compactedDepth {
		return nil
	}

	// The ends of a chain are where keys are still written.
	return e.compactChainAt(chain[len(chain)/2].Smallest.UserKey)
}

// compactChainAt compacts the chain that covers a key into the next level. If the memtable has the key, that forces a
// flush. It must be called through e.guard.
func (e *engine) compactChainAt(key []byte) error {
	// In level 0, Pebble extends the range to the whole chain. A wider one would also rewrite the lower levels.
	return e.pebble.Compact(e.lifetime, key, append(slices.Clone(key), 0), false)
}

// longestChain returns the chain with the most tables. It reorders its argument.
func longestChain(tables []pebble.SSTableInfo) (longest []pebble.SSTableInfo) {
	for _, chain := range chainsOf(tables) {
		if len(chain) > len(longest) {
			longest = chain
		}
	}
	return longest
}

// chainsOf divides tables into chains. It sorts them by their first keys.
func chainsOf(tables []pebble.SSTableInfo) (chains [][]pebble.SSTableInfo) {
	for i, depth := range depthsOf(tables) {
		if depth == 1 { // no earlier table reaches this one
			chains = append(chains, nil)
		}
		last := len(chains) - 1
		chains[last] = append(chains[last], tables[i])
	}
	return chains
}

// depthOf returns the most tables that cover one key. It reorders its argument.
func depthOf(tables []pebble.SSTableInfo) int { return slices.Max(append(depthsOf(tables), 0)) }

// depthsOf sorts tables by their first keys. For each table, it returns how many up to and including it cover its first key.
func depthsOf(tables []pebble.SSTableInfo) (depths []int) {
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return bytes.Compare(a.Smallest.UserKey, b.Smallest.UserKey) })

	var ends []pebble.InternalKey // of the tables that cover the first key of t
	for _, t := range tables {
		ends = slices.DeleteFunc(ends, func(end pebble.InternalKey) bool {
			order := bytes.Compare(end.UserKey, t.Smallest.UserKey)
			return order < 0 || (order == 0 && end.IsExclusiveSentinel())
		})
		ends = append(ends, t.Largest)
		depths = append(depths, len(ends))
	}
	return depths
}
