package pebblestore

import (
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/health/problem"
)

// A writer may wait only for work that will release it, so writers and compactions go by the same measure:
// the depth of level 0, which is the most tables there that cover one key.
//
// Pebble's count of sublevels is not that measure. If each table overlaps only the one before it, each
// adds a sublevel, but the depth stays at two and Pebble begins no compaction.
const (
	// compactedDepth is the depth from which level 0 is compacted. That rewrites the next level, which is
	// far larger than a memtable, so more depth means fewer writes. But a lookup asks a filter in each table.
	compactedDepth = 12
	// pacedDepth is the depth from which writers are slowed; see pacer.
	pacedDepth = 2 * compactedDepth
	// congestedDepth is the depth from which writers wait for a compaction to end.
	congestedDepth = 3 * compactedDepth
	// stoppedDepth is the depth from which commits wait, which holds up linearizable reads too. It leaves
	// room for the commands that are already in the log.
	stoppedDepth = 5 * compactedDepth
)

const (
	// roomPoll is the interval at which a commit that waits checks level 0.
	roomPoll = 20 * time.Millisecond
	// congestionSample is the interval at which congestion is checked for the list of problems.
	congestionSample = time.Second
	// reliefSamples is how many samples in a row without congestion always end the problem.
	reliefSamples = 10
)

var errCongested = errors.New("flushes or compactions are behind most of the time")

// Congested implements stores.Congester.
func (db *DB) Congested() (bool, error) { return db.engine.congested() }

// congested reports whether writers should wait. It also starts the compactions that Pebble would not.
func (e *engine) congested() (bool, error) {
	return pebbledb.Query(e.guard, func() (bool, error) {
		m := e.pebble.Metrics()
		e.compactChainIfDue(m)

		depth, err := e.compactingDepth(m)
		if err != nil {
			return false, err
		}

		e.pacing.Lock()
		defer e.pacing.Unlock()
		ahead := e.pacing.mustWait(depth, progress{committed: e.committed.Load(), compacted: compactedBytes(m)}, time.Now())
		return ahead || flushIsBehind(m), nil
	})
}

// flushIsBehind reports whether there are more memtables than one that takes the writes and one that is being flushed.
func flushIsBehind(m *pebble.Metrics) bool { return m.MemTable.Count > 2 && m.Flush.NumInProgress > 0 }

// awaitRoom delays a commit of size bytes while level 0 is too deep. Pebble's own wait would outlast a
// failure, so each attempt to open the stores again would leave another database in memory.
// It must be called through e.guard.
func (e *engine) awaitRoom(size int) error {
	e.committed.Add(int64(size))
	if e.unchecked.Add(int64(size)) < minMemtable {
		return nil // small commits, such as those of idle stores, need little room
	}

	for e.guard.Err() == nil {
		if room, err := e.hasRoom(); room || err != nil {
			e.unchecked.Store(0)
			return err
		}
		if clock.Sleep(e.lifetime, roomPoll, e.guard.Failed()) != nil {
			return errClosed
		}
	}
	return e.guard.Err()
}

// hasRoom reports whether level 0 allows commits. It must be called through e.guard.
func (e *engine) hasRoom() (bool, error) {
	// Only a flush adds to level 0, and listing the tables of a large database is slow.
	flushes := e.guard.Flushes()
	if flushes == e.roomAt.Load() {
		return true, nil
	}

	levels, err := e.pebble.SSTables()
	if err != nil {
		return false, err
	}

	// Metrics waits for any write of the manifest, so only a commit that is about to wait anyway may call it.
	if depthOf(levels[0]) >= stoppedDepth && isCompacting(e.pebble.Metrics()) {
		return false, nil
	}
	e.roomAt.Store(flushes)
	return true, nil
}

// isCompacting reports whether a compaction is running or about to begin. Otherwise nothing would end a wait.
func isCompacting(m *pebble.Metrics) bool {
	return m.Compact.NumInProgress > 0 || m.Levels[0].Score > 0
}

// compactingDepth returns the depth of level 0 if a compaction is running or about to begin, and otherwise 0.
// It may also return 0 for a depth below pacedDepth. It must be called through e.guard.
func (e *engine) compactingDepth(m *pebble.Metrics) (int, error) {
	if m.Levels[0].Sublevels < pacedDepth {
		return 0, nil // the depth is no greater, and costs more to find
	}
	if !isCompacting(m) {
		return 0, nil
	}

	levels, err := e.pebble.SSTables()
	if err != nil {
		return 0, err
	}
	return depthOf(levels[0]), nil
}

// reportCongestion lists a problem while the database is congested most of the time. It returns when the
// database closes or fails.
func (e *engine) reportCongestion(problems *problem.List) {
	tracker := problems.Track(problem.StoreCongested)
	defer tracker.End()

	// Under overload, each flush ends the congestion for a moment, so one good sample must not end the problem.
	excess := 0 // of the samples with congestion over the others
	for clock.Sleep(e.lifetime, congestionSample, nil) == nil {
		// The time counts from before the check, which can itself wait for a disk that hangs.
		tracker.Fail(problem.Subject{}, errCongested)

		switch congested, err := e.congested(); {
		case err != nil:
			return // the stores report the failure
		case congested:
			excess = min(excess+1, reliefSamples)
		default:
			excess = max(excess-1, 0)
		}

		if excess == 0 {
			tracker.End()
		}
	}
}
