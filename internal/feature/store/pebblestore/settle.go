package pebblestore

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Only writes make Pebble compact level 0, so up to compactedDepth tables stay there when they end, and each lookup
// probes them all. A database that is read but hardly written therefore settles: it compacts the chain above a key once
// probing has taken as much time as that compaction will. It thus never spends more than its readers have already lost.
//
// This replaces Pebble's read-triggered compactions, which ignore the free disk space, so that reads could fail the
// database of a full node. Tuned to be as prompt, they would also let snapshots and the lookups of writers rewrite the
// next level after each flush. And they ignore Get.

const (
	// sampledLookups is how many lookups one sample stands for. It is prime, so that the samples do not always fall on
	// the same step of a query.
	sampledLookups = 4093
	// probeBytes is about how many bytes a compaction rewrites in the CPU time that a lookup takes to probe one table.
	probeBytes = 128
	// quietBytes is how much may be committed while the cost of probes adds up. With more writes, new tables would soon
	// undo the compaction.
	quietBytes = 1 << 20
)

// A probeCost adds up the time that lookups have lost in level 0 since the database was last written much.
type probeCost struct {
	lost  uint64 // in bytes that a compaction could have rewritten instead
	since int64  // engine.committed when lost was last reset
}

// add accounts for a sample that has probed some tables, and returns the total.
func (c *probeCost) add(tables int, committed int64) uint64 {
	if committed-c.since >= quietBytes {
		*c = probeCost{since: committed}
	}
	c.lost += uint64(tables) * sampledLookups * probeBytes
	return c.lost
}

// noteLookup counts a lookup of a key, and samples a few. It does not block.
func (e *engine) noteLookup(key []byte) {
	if e.lookups.Add(1)%sampledLookups != 0 || !e.settling.TryLock() {
		return
	}

	// The key itself may be in the memtable, so that compacting it would force a flush.
	beside := append(slices.Clone(key), 0)
	go func() {
		defer e.settling.Unlock()
		_ = e.guard.Run(func() error { return e.settle(beside) }) // a later sample tries again, and the guard counts failed compactions
	}()
}

// settle accounts for a sampled key, and compacts the chain above it if that is due. It must be called through e.guard.
func (e *engine) settle(key []byte) error {
	levels, err := e.pebble.SSTables()
	if err != nil {
		return err
	}

	probed := len(overlapping(levels[0], key, key))
	if probed == 0 {
		return nil
	}
	size := compactionBytes(levels, key)
	if e.settling.add(probed, e.committed.Load()) < size {
		return nil
	}

	// The compaction would wait for the others, and writes may have resumed by then.
	if isCompacting(e.pebble.Metrics()) {
		return nil
	}

	// The old tables stay until the new ones are complete. Faster reads are not worth a disk that refuses writes.
	disk, err := e.fs.GetDiskUsage(e.dir)
	if err != nil || disk.AvailBytes < 2*size+disk.TotalBytes/20 {
		return err
	}

	e.settling.lost = 0
	return e.compactChainAt(key)
}

// compactionBytes estimates the size of the tables that compactChainAt rewrites. It reorders level 0.
func compactionBytes(levels [][]pebble.SSTableInfo, key []byte) (size uint64) {
	var inputs []pebble.SSTableInfo
	for _, chain := range chainsOf(levels[0]) {
		if len(overlapping(chain, key, key)) > 0 {
			inputs = chain
		}
	}

	for _, level := range levels[1:] {
		if len(level) == 0 || len(inputs) == 0 {
			continue
		}

		first := inputs[0].Smallest.UserKey
		last := slices.MaxFunc(inputs, func(a, b pebble.SSTableInfo) int { return bytes.Compare(a.Largest.UserKey, b.Largest.UserKey) })
		size += sizeOf(inputs) + sizeOf(overlapping(level, first, last.Largest.UserKey))

		// Below the first level, only the table with the key moves on.
		inputs = overlapping(level, key, key)
	}
	return max(size, sizeOf(inputs))
}

// overlapping returns the tables whose ranges meet [first, last].
func overlapping(tables []pebble.SSTableInfo, first, last []byte) (found []pebble.SSTableInfo) {
	for _, t := range tables {
		if bytes.Compare(t.Smallest.UserKey, last) <= 0 && bytes.Compare(t.Largest.UserKey, first) >= 0 {
			found = append(found, t)
		}
	}
	return found
}

func sizeOf(tables []pebble.SSTableInfo) (size uint64) {
	for _, t := range tables {
		size += t.Size
	}
	return size
}
