package storage

import (
	"errors"
	"fmt"
)

// A topic directory may be replaced, restored or renamed, or lose its marker, at any time.
// Because files are opened lazily, the marker is checked whenever a file is opened, removed or
// repaired by name, as well as when the directory or a log in it is opened. An unreadable
// marker fails only the current call.
//
// On a mismatch, all logs in the directory are disowned: their calls return a *LogClosedError
// and no longer touch the files. The owner closes them and quarantines the directory. Reopening
// a non-empty log in a new directory fails with ErrLogLost, so a replica never continues with
// less than it acknowledged.

// ErrLogClosed matches a *LogClosedError. The records may still be available on other replicas,
// or later on this node.
var ErrLogClosed = errors.New("storage: the log was closed: its topic directory was replaced or has an invalid marker")

// ErrLogLost matches the *DamageError from opening a log whose directory or first segment is
// missing, or that has lost an entry ([Entry.Lost]). The whole log must be copied from another replica.
var ErrLogLost = errors.New("the log is lost")

// LogClosedError is returned by all calls on a log after its topic directory's marker
// (INCARNATION file) was found not to match. It matches ErrLogClosed and ErrClosed.
type LogClosedError struct {
	Replica ReplicaID
	Err     *MarkerError
}

func (e *LogClosedError) Error() string {
	return fmt.Sprintf("storage: the log of %v was closed: %v", e.Replica, e.Err)
}

func (e *LogClosedError) Unwrap() error { return e.Err }

// Is reports whether target is ErrLogClosed or ErrClosed.
func (e *LogClosedError) Is(target error) bool { return target == ErrLogClosed || target == ErrClosed }

// CheckTopicDir checks the marker (INCARNATION file) of a directory in topics/ against its name.
// A *MarkerError with a Kind reports a mismatch, and all open logs in the directory then return
// a *LogClosedError. It is safe for concurrent use.
func (s *Store) CheckTopicDir(relDir string) error {
	s.logs.topics.RLock() // keep the directory in place until its logs are marked as failed
	defer s.logs.topics.RUnlock()
	return s.logs.verifyMarker(relDir)
}

// OnForeign sets f to be called once, with a *LogClosedError, when the topic directory's marker
// (INCARNATION file) is found not to match. A nil f removes the callback. f runs on the
// goroutine that found the mismatch and must not block. OnForeign is safe for concurrent use.
func (l *Log) OnForeign(f func(error)) {
	if f == nil {
		l.onForeign.Store(nil)
		return
	}
	l.onForeign.Store(&f)
	if e := l.foreign.Load(); e != nil { // the mismatch was already found
		f(e)
	}
}

// verifyMarker checks the INCARNATION file of the log's topic directory, fails all logs in it on
// a mismatch, and returns the error for the log's caller.
func (l *Log) verifyMarker() error {
	err := l.logs.checkMarker(l.rel)
	if marker := asMismatch(err); marker != nil {
		disown(l.logs.logsIn(marker.Dir, l), marker)
	}
	if e := l.foreign.Load(); err != nil && e != nil {
		return e
	}
	return err
}

// verifyMarker checks the INCARNATION file of the topic directory that contains rel, and fails
// the directory's logs on a mismatch. The caller holds topics.
func (s *logSet) verifyMarker(rel string) error {
	err := s.checkMarker(rel)
	marker := asMismatch(err)
	if marker == nil {
		return err
	}

	logs := s.logsIn(marker.Dir, nil)
	if len(logs) == 0 {
		return err
	}

	// Holding topics keeps a directory in place, but a missing one may have been created since
	// the first check. Check again, so that the logs are judged by their own directory's marker.
	err = s.checkMarker(rel)
	if marker := asMismatch(err); marker != nil {
		disown(logs, marker)
	}
	return err
}

// asMismatch returns the *MarkerError in err if it reports a mismatch, and otherwise nil.
func asMismatch(err error) *MarkerError {
	var marker *MarkerError
	if errors.As(err, &marker) && marker.Kind != "" {
		return marker
	}
	return nil
}

// logsIn returns the open and staged logs in a topic directory whose marker was just read.
//
// Either the caller holds topics, or by is the log that read it. A directory moves only when
// none of its logs is open, so if by was closed meanwhile, the open logs may belong to a
// replacement and logsIn returns none.
func (s *logSet) logsIn(dir string, by *Log) []*Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	if by != nil && s.mu.open[by.replica] != by && s.mu.staged[by.replica] != by {
		return nil
	}

	var logs []*Log
	for _, all := range [...]map[ReplicaID]*Log{s.mu.open, s.mu.staged} {
		for _, l := range all {
			if topic, _, ok := topicOf(l.rel); ok && topic == dir {
				logs = append(logs, l)
			}
		}
	}
	return logs
}

// disown fails the logs of a topic directory whose marker (INCARNATION file) does not match its
// name. It does not close them, because the caller may be inside one of their methods.
func disown(logs []*Log, marker *MarkerError) {
	for _, l := range logs {
		e := &LogClosedError{l.replica, marker}
		if !l.foreign.CompareAndSwap(nil, e) {
			continue
		}
		_ = l.fail(e)
		if f := l.onForeign.Load(); f != nil {
			(*f)(e)
		}
	}
}

// lost returns an ErrLogLost error if the log's topic directory failed its incarnation check
// after data was written, since it is unknown where that data went.
func (l *Log) lost() error {
	if l.foreign.Load() == nil || !l.Position().Exists {
		return nil
	}
	return lostError(l.dir, "its topic directory was replaced or has an invalid marker", nil)
}

func lostError(path, reason string, err error) *DamageError {
	if err == nil {
		err = ErrLogLost
	} else {
		err = fmt.Errorf("%w: %w", ErrLogLost, err)
	}
	return &DamageError{Path: path, Reason: reason, Err: err}
}
