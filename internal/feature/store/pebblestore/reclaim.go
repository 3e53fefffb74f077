package pebblestore

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/notify"
)

// A deleted value stays on disk until a compaction brings it together with its tombstone. Only writes make Pebble
// compact, so a store that was emptied and is then hardly written would keep its size for weeks. When a wave of
// deletions has ended, the store therefore rewrites each range of its keys that is mostly deleted. Each store counts
// for itself, or the keys that keep expiring in another would hide the end of its wave.
//
// The share of deleted keys alone is no reason to rewrite. A store whose keys expire at a steady rate is mostly
// deleted keys at all times, and its own writes start the compactions that it needs.
//
// On a full disk, nothing is written that would start them, and the space is needed now. The store then rewrites
// a range as soon as an eighth of it is deleted.

const (
	// reclaimInterval is the interval in which deletions are counted.
	reclaimInterval = 10 * time.Minute
	// fullInterval replaces reclaimInterval on a full disk.
	fullInterval = 5 * time.Second
	// waveRatio is the factor by which the deletions per interval must fall for a wave to have ended.
	waveRatio = 10
	// worthReclaiming is the least size of a range that is rewritten, in bytes on disk.
	worthReclaiming = 4 << 20
	// reserveBytes is how much a rewrite on a full disk may write without free space, which the node's reserve then provides.
	reserveBytes = 1 << 20
)

// A wave describes the deletions since disk space was last reclaimed.
type wave struct {
	peak  uint64 // the most in one interval
	total uint64 // in all intervals; the memtable may still have them
}

// add accounts for the deletions of an interval, and reports whether the wave has ended.
func (w *wave) add(deletions uint64) (ended bool) {
	w.peak = max(w.peak, deletions)
	w.total += deletions
	return deletions*waveRatio < w.peak
}

// reclaimAfterWaves frees the disk space of each wave of deletions. It returns when the store closes.
func (db *DB) reclaimAfterWaves() {
	e := db.engine
	end := db.end()

	var w wave
	for first := true; ; first = false {
		full, open := db.awaitInterval()
		if !open {
			return
		}

		// A restart may have interrupted a wave. The tables have its tombstones, but not their times, so they count
		// as the work of waveRatio intervals. Pebble has loaded the tables' statistics by now.
		if first {
			w.peak = (e.tombstones(db.prefix, end) + waveRatio - 1) / waveRatio
		}

		// Pebble frees a deleted range by itself, but only once the deletion has left the memtable.
		if db.hasRanges.Swap(false) && db.DiskBytes() >= worthReclaiming {
			_ = e.guard.Run(e.pebble.Flush) // a failed database stops the store
		}

		ended := w.add(db.deletions.Swap(0))
		if !ended && !(full && w.peak > 0) {
			continue
		}

		// After an error, the next interval tries again. The guard counts failed compactions, and the node reports
		// a disk that is too full.
		recent := w.total
		if e.guard.Run(func() error { return e.reclaim(db.prefix, end, recent, full) }) == nil {
			w = wave{}
		}
	}
}

// awaitInterval waits for reclaimInterval, or until the disk is full. open is false if the store closes first.
func (db *DB) awaitInterval() (full, open bool) {
	for range reclaimInterval / fullInterval {
		if clock.Sleep(db.engine.lifetime, fullInterval, db.done) != nil || notify.Closed(db.done) {
			return false, false
		}
		if db.diskFull() {
			return true, true
		}
	}
	return false, true
}

// tombstones returns the number of deletions in the tables that overlap a range, or 0 if the database has failed or closed.
func (e *engine) tombstones(from, end []byte) uint64 {
	count, _ := pebbledb.Query(e.guard, func() (count uint64, _ error) {
		levels, err := e.pebble.SSTables()
		for _, t := range overlapping(slices.Concat(levels...), from, end) {
			count += t.TableStats.NumDeletions
		}
		return count, err
	})
	return count
}

// reclaim rewrites the parts of a range that are mostly deleted. The memtable has at most recent deletions.
// It must be called through e.guard.
func (e *engine) reclaim(from, limit []byte, recent uint64, full bool) error {
	// Higher keys are newer than the wave, and the loop would never end if it followed them.
	last, err := e.lastInTables()
	for err == nil && from != nil && bytes.Compare(from, last) <= 0 && bytes.Compare(from, limit) < 0 {
		from, err = e.reclaimNext(from, limit, recent, full)
	}
	return err
}

// reclaimNext is like rewrite, but leaves the range alone unless half of its bytes below limit are deleted, or an eighth
// on a full disk.
func (e *engine) reclaimNext(from, limit []byte, recent uint64, full bool) (next []byte, _ error) {
	step := uint64(rewriteBytes)
	share := uint64(2)
	if full {
		disk, err := e.fs.GetDiskUsage(e.dir)
		if err != nil {
			return nil, err
		}
		step = min(max(disk.AvailBytes/3, 2*worthReclaiming), rewriteBytes)
		share = 8
	}

	levels, err := e.pebble.SSTables()
	if err != nil {
		return nil, err
	}
	tables := slices.Concat(levels...)
	_, end, _ := nextTables(tables, from, step)
	if end == nil {
		return nil, nil
	}
	if bytes.Compare(end, limit) > 0 {
		end = limit
	}

	// The estimate spares a large database the scan below after each small wave.
	tables = overlapping(tables, from, end)
	size, err := e.pebble.EstimateDiskUsage(from, end)
	if err != nil || size < worthReclaiming || deletedBytes(tables, recent) < size/share/2 {
		return end, err
	}

	// The scan counts bytes before compression, and the estimate counts them after it.
	ratio := compressionRatio(tables)
	maxLive := uint64(float64(size-size/share) * ratio)
	live := uint64(0)
	r := Reader{from: e.pebble}
	r.scanStored(from, end, func(key, value []byte) bool {
		live += uint64(len(key) + len(value))
		return live < maxLive && e.lifetime.Err() == nil
	})
	if err := cmp.Or(r.err, e.lifetime.Err()); err != nil || live >= maxLive {
		return end, err
	}

	// A full disk needs space only for the keys that stay, and its reserve has enough for a few.
	written := uint64(math.MaxUint64)
	if full {
		written = max(uint64(float64(live)/ratio), reserveBytes) - reserveBytes
	}
	return e.rewrite(e.lifetime, from, step, written)
}

// deletedBytes estimates generously how many bytes of some tables are deleted, by their own tombstones and by
// a number of others. It assumes that each has hit the table with the largest entries.
func deletedBytes(tables []pebble.SSTableInfo, others uint64) uint64 {
	tombstones := others
	entryBytes := uint64(0)
	for _, t := range tables {
		tombstones += t.TableStats.NumDeletions
		if entries := t.TableStats.NumEntries; entries > 0 { // 0 until Pebble has loaded the statistics
			entryBytes = max(entryBytes, t.Size/entries)
		}
	}
	return tombstones * entryBytes
}

// compressionRatio returns how many bytes of keys and values some tables hold for each byte on disk. It is at least 1.
func compressionRatio(tables []pebble.SSTableInfo) float64 {
	const trailerBytes = 8 // Pebble adds a sequence number to each key, which a scan does not see

	var raw, stored float64
	for _, t := range tables {
		if stats := t.TableStats; stats.NumEntries > 0 { // 0 until Pebble has loaded the statistics
			raw += float64(stats.RawKeySize+stats.RawValueSize) - trailerBytes*float64(stats.NumEntries)
			stored += float64(t.Size)
		}
	}

	if raw <= stored {
		return 1
	}
	return raw / stored
}
