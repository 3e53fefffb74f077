package storage

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/disk/fsync"
)

const (
	// A checkpoint uses one goroutine for every logsPerSyncer logs, up to maxSyncers.
	// Concurrent syncs share device flushes and file system commits.
	logsPerSyncer = 256
	maxSyncers    = 8
)

// syncRows makes the logs durable up to the positions in their checkpoint table rows, and
// returns an error for each row. It moves the entries of a log without records into its row
// instead.
func (s *logSet) syncRows(rows []*ReplicaState) []error {
	var toSync []int
	unlinked := map[string][]*Log{} // by parent directory
	for i, row := range rows {
		l, _ := s.lookup(row.Replica)
		if l != nil && l.inline(row) {
			continue
		}
		toSync = append(toSync, i)
		if l != nil && l.prepareDir() {
			parent := s.fs.PathDir(l.dir)
			unlinked[parent] = append(unlinked[parent], l)
		}
	}

	for parent, logs := range unlinked {
		if len(logs) > 1 {
			s.link(parent, logs)
		}
	}

	errs := make([]error, len(rows))
	var next atomic.Int64
	work := func() {
		for k := next.Add(1) - 1; k < int64(len(toSync)); k = next.Add(1) - 1 {
			errs[toSync[k]] = s.sync(rows[toSync[k]].Replica)
		}
	}

	var wg sync.WaitGroup
	for range min(len(toSync)/logsPerSyncer, maxSyncers-1) {
		wg.Go(work)
	}
	work()
	wg.Wait()
	return errs
}

// inline reports whether a checkpoint table row can do without the log's files. If so, it moves
// the row back to the start of the log and puts the entries in its Tail.
func (l *Log) inline(row *ReplicaState) bool {
	p := row.Log
	if l.hasDir.Load() || l.failed() != nil || l.Position().Reset != p.Reset {
		return false
	}
	if !p.recordless() {
		return !p.Exists && p.AuxIndex == 0
	}

	entries, err := l.Entries(p.StartIndex+1, p.LastIndex+1, maxRecordless)
	if err != nil || Index(len(entries)) != p.LastIndex-p.StartIndex {
		return false
	}
	for i := range entries {
		if entries[i].Kind != EntryNormal {
			return false // row.Conf is not the configuration at the start
		}
	}

	start := Begin{Reset: p.Reset, Index: p.StartIndex, Term: p.StartTerm, NextOffset: p.NextOffset}
	row.Log = start.position()
	row.Tail = entries
	return true
}

// prepareDir creates the directory for a log whose frames are still in memory. It reports
// whether the next Sync would sync the parent directory. Errors are left for Sync to find.
func (l *Log) prepareDir() bool {
	if l.linked.Load() {
		return false
	}

	if l.hasDir.Load() {
		l.mu.RLock()
		defer l.mu.RUnlock()
		return l.mu.newNames && l.mu.err == nil
	}

	l.flushing.Lock()
	defer l.flushing.Unlock()
	return l.failed() == nil && !l.buffer.empty() && l.makeDir() == nil
}

// link makes the directory names of logs durable with one sync of their parent.
func (s *logSet) link(parent string, logs []*Log) {
	err := fsync.Dir(s.retrying(), parent)
	for _, l := range logs {
		if err != nil {
			_ = l.fail(fmt.Errorf("storage: sync %s: %w", parent, err))
		} else {
			l.linked.Store(true)
		}
	}
}
