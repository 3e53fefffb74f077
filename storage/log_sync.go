package storage

import (
	"fmt"
	"slices"
)

// Sync makes the entries and state snapshots written before the call durable, including new
// directory entries up to the data directory. It is safe for concurrent use and does not block
// Append.
func (l *Log) Sync() error {
	l.syncing.Lock()
	defer l.syncing.Unlock()
	if err := l.flush(); err != nil {
		return err
	}
	l.stream.load.Add(-l.stream.load.Load() / 2)
	l.mu.Lock()
	err := l.mu.err
	segments := slices.Clone(l.mu.unsynced)
	names, aux := l.mu.newNames, l.mu.aux
	l.mu.newNames, l.mu.aux = false, nil
	l.mu.Unlock()
	if err != nil {
		return err
	}
	if err := l.syncAll(segments, names, aux); err != nil {
		return l.fail(fmt.Errorf("storage: sync %s: %w", l.dir, err))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.unsynced = slices.DeleteFunc(l.mu.unsynced, func(s *segment) bool { return !s.dirty() })
	return l.mu.err
}

func (l *Log) syncAll(segments []*segment, names bool, aux []Index) error {
	for _, s := range segments {
		if err := l.syncSegment(s); err != nil {
			return err
		}
	}
	for _, i := range aux {
		if err := l.settleAux(i); err != nil {
			return err
		}
	}
	if !names && len(aux) == 0 {
		return nil
	}
	if err := syncDir(l.logs.retrying(), l.dir); err != nil {
		return err
	}
	if l.named {
		return nil
	}
	dir := l.dir
	if l.linked.Load() {
		dir = l.logs.fs.PathDir(dir)
	}
	err := l.logs.syncNames(l.logs.retrying(), dir)
	l.named = err == nil
	l.linked.Store(l.named)
	return err
}

func (l *Log) syncSegment(s *segment) error {
	if !s.dirty() {
		return nil
	}
	hd, err := l.logs.files.pinWriter(s)
	if err != nil {
		return err
	}
	defer l.logs.files.unpin(hd)
	s.saveIndex()
	return s.syncFile(hd.file)
}
