package storage

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// MaxAux is the maximum size in bytes of a state snapshot passed to [Log.WriteAux].
const MaxAux = 256 << 20

// WriteAux stores a snapshot of the state machine at entry i in an auxiliary file and sets the
// position's AuxIndex to i. i must be above the previous AuxIndex and at most LastIndex. The
// snapshot is durable after Sync. WriteAux must not be called concurrently with itself or
// Append.
func (l *Log) WriteAux(i Index, data []byte) error {
	l.writing.Lock()
	defer l.writing.Unlock()

	if err := l.failed(); err != nil {
		return err
	}
	pos := &l.writer.pos
	if i > pos.LastIndex || i <= pos.AuxIndex || len(data) > MaxAux {
		return fmt.Errorf("storage: invalid state snapshot of %d bytes at entry %d: the log ends at %d and the previous snapshot is at %d",
			len(data), i, pos.LastIndex, pos.AuxIndex)
	}

	if err := l.writeAux(i, data); err != nil {
		return l.fail(fmt.Errorf("storage: write state snapshot in %s: %w", l.dir, err))
	}

	pos.AuxIndex = i
	l.publish()
	l.mu.Lock()
	l.mu.aux = append(l.mu.aux, i)
	l.mu.Unlock()
	return nil
}

// writeAux writes a snapshot under a temporary name, so that a file with its final name is
// always complete. Sync syncs and renames it, so the state machine does not wait for the disk.
func (l *Log) writeAux(i Index, data []byte) error {
	if err := l.makeDir(); err != nil { // a log without entries has no files
		return err
	}

	f, err := l.logs.retrying().Create(l.auxPath(i)+tempSuffix, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(encodeAux(l.group, i, data))
	return errors.Join(err, f.Close())
}

func (l *Log) auxPath(i Index) string { return l.logs.fs.PathJoin(l.dir, auxName(i)) }

// commitAux syncs a snapshot and renames it. It does not sync the directory.
func (l *Log) commitAux(i Index) error {
	temp := l.auxPath(i) + tempSuffix
	f, err := l.logs.retrying().OpenReadWrite(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	return l.logs.retrying().Rename(temp, l.auxPath(i))
}

// RewriteAux durably replaces the corrupt snapshot at the position's AuxIndex. data must be its
// original content. It is safe for concurrent use.
func (l *Log) RewriteAux(i Index, data []byte) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.syncing.Lock() // no Sync is renaming a snapshot
	defer l.syncing.Unlock()

	if err := l.failed(); err != nil {
		return err
	}
	l.mu.RLock()
	unsynced := slices.Contains(l.mu.aux, i)
	l.mu.RUnlock()
	if i == 0 || i != l.writer.pos.AuxIndex || unsynced || len(data) > MaxAux {
		return fmt.Errorf("storage: cannot rewrite state snapshot of %d bytes at entry %d: "+
			"only the latest (entry %d) can be rewritten, once it is synced", len(data), i, l.writer.pos.AuxIndex)
	}

	err := l.writeAux(i, data)
	if err == nil {
		err = l.commitAux(i)
	}
	if err == nil {
		err = fsync.Dir(l.logs.retrying(), l.dir)
	}
	if err != nil {
		return l.fail(fmt.Errorf("storage: write state snapshot in %s: %w", l.dir, err))
	}
	return nil
}

// Asides returns the indexes of the synced state snapshots, oldest first, for use with ReadAux.
// It does not read their contents.
func (l *Log) Asides() (all []Index, err error) {
	names, err := listSorted(l.logs.fs, l.dir)
	if isMissing(err) {
		return nil, nil
	}

	for _, name := range names {
		if i, ok := parseAuxName(name); ok {
			all = append(all, i)
		}
	}
	return all, err
}

// ReadAux returns the snapshot that WriteAux stored at entry i. It returns a *DamageError if
// the snapshot is corrupt, or is missing although it is the position's AuxIndex. Any other
// missing snapshot is fs.ErrNotExist. It is safe for concurrent use.
func (l *Log) ReadAux(i Index) ([]byte, error) {
	view, err := l.view()
	if err != nil {
		return nil, err
	}
	if err := l.verifyMarker(); err != nil {
		return nil, err
	}

	// A snapshot has a temporary name until Sync renames it.
	path := l.auxPath(i)
	b, err := readSmall(l.logs.fs, path, auxHeader+MaxAux)
	if isMissing(err) {
		b, err = readSmall(l.logs.fs, path+tempSuffix, auxHeader+MaxAux)
	}
	if isMissing(err) { // it may have been renamed just now
		b, err = readSmall(l.logs.fs, path, auxHeader+MaxAux)
	}
	if isMissing(err) && i == view.pos.AuxIndex {
		return nil, &DamageError{Path: path, Reason: "is missing", Err: err}
	}
	if err != nil {
		return nil, err
	}

	data, err := decodeAux(b, l.group, i)
	if err != nil {
		return nil, &DamageError{Path: path, Reason: err.Error()}
	}
	return data, nil
}

// rowFiles holds the fields of a checkpoint table row that determine which files a log needs.
type rowFiles struct {
	reset uint64 // the log's reset ID
	start Index  // the log holds entries above it
	aux   Index  // the state snapshot, or 0
}

// checkpointed is called with the rows of a newly durable copy of the checkpoint table. It
// deletes the snapshots and trimmed segments that neither these rows nor the previous ones need.
// It also retries the removals that have failed.
func (s *logSet) checkpointed(rows []ReplicaState) {
	s.leftovers.Retry()

	now := map[ReplicaID]rowFiles{}
	for i := range rows {
		if p := &rows[i].Log; p.AuxIndex != 0 || p.StartIndex > 1 {
			now[rows[i].Replica] = rowFiles{p.Reset, p.StartIndex, p.AuxIndex}
		}
	}

	s.mu.Lock()
	before := s.mu.named
	s.mu.named = now
	s.mu.Unlock()

	for r, n := range now {
		b, ok := before[r]
		if !ok || b.reset != n.reset {
			continue
		}
		l, _ := s.lookup(r)
		if l == nil || l.Position().Reset != n.reset {
			continue
		}

		start := min(b.start, n.start)
		trimmed := l.auxCheckedAt.Swap(uint64(start)) != uint64(start) && start > 1
		if b.aux != n.aux && n.aux != 0 {
			l.removeAux(min(b.aux, n.aux))
		} else if trimmed { // the log cannot be replayed from a snapshot before its start
			l.removeAux(min(start, b.aux, n.aux))
		}
		l.dropTrimmed(start)
	}
}

// removeAux removes the state snapshots below keep.
func (l *Log) removeAux(keep Index) {
	names, err := l.logs.fs.List(l.dir)
	if err != nil || l.verifyMarker() != nil {
		return
	}
	for _, name := range names {
		if i, ok := parseAuxName(name); ok && i < keep {
			path := l.logs.fs.PathJoin(l.dir, name)
			remove := func() error { return l.logs.fs.Remove(path) }
			l.noteRemoval(path, remove(), remove)
		}
	}
}
