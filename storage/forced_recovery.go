package storage

import (
	"encoding/hex"
	"fmt"
	"io"
)

// A forced recovery changes a stopped node's journal, its identity and, on some nodes, its
// metadata directory. That cannot be atomic, so it first marks the identity, and Open rejects
// the directory until the mark is cleared. Each step is durable before the next:
//
//	1  IDENTITY: recovering, with the plan ID
//	2  one journal round with the outcome for each replica
//	3  quarantine the metadata directory, on nodes that must rebuild it
//	4  IDENTITY: the new epoch, no longer recovering
//
// The steps are idempotent, so an interrupted recovery is repeated from step 1 with the same
// plan. Releases without forced recovery do not know the marked identity's version and also
// reject the directory.

// Recovering identifies an unfinished forced recovery by its target epoch and plan ID.
type Recovering struct {
	Epoch uint64
	Plan  [16]byte
}

// RecoveringError reports that a directory cannot be opened until a forced recovery's plan has
// been applied to it. Either applying it was interrupted, or it includes this directory and was
// only applied on other nodes.
type RecoveringError struct {
	Dir string
	Recovering
	Met bool // the node learned of the recovery from its peers; the plan was not applied here
}

func (e *RecoveringError) Error() string {
	if e.Met {
		return fmt.Sprintf("storage: %s: a forced recovery to epoch %d includes this directory and was not applied to it: "+
			"apply its plan %s, and do not empty it, because it may hold the only copy of some data",
			e.Dir, e.Epoch, hex.EncodeToString(e.Plan[:]))
	}
	return fmt.Sprintf("storage: %s: a forced recovery to epoch %d is unfinished: apply its plan %s again",
		e.Dir, e.Epoch, hex.EncodeToString(e.Plan[:]))
}

// Unfinished returns a *RecoveringError for dir if a forced recovery is pending, and nil
// otherwise.
func (id *Identity) Unfinished(dir string) error {
	if id.Recovering.Epoch == 0 {
		return nil
	}
	return &RecoveringError{dir, id.Recovering, id.Fenced != 0}
}

// LockDir locks the data directory of a stopped node, for reading it offline, until the result
// is closed. It returns ErrLocked if the directory is in use.
func LockDir(fsys FS, dir string) (io.Closer, error) {
	dir, err := canonical(fsys, dir)
	if err != nil {
		return nil, fmt.Errorf("storage: directory %q: %w", dir, err)
	}
	return lockDir(fsys, dir)
}

// QuarantineDir moves a top-level subdirectory of the data directory to quarantine. Nothing in
// it may be open. It returns nil if the directory does not exist. The move is durable on
// success; after an error it may or may not have happened.
func (s *Store) QuarantineDir(name string, reason Reason) error {
	return s.quarantineAs(name, name, reason)
}

// quarantineAs is QuarantineDir with another name in quarantine.
func (s *Store) quarantineAs(name, stem string, reason Reason) error {
	from, err := s.logs.path(name)
	if err != nil {
		return err
	}
	switch name {
	case topicsDir, quarantineDir, journalDir, reserveDir:
		return fmt.Errorf("storage: quarantine %s: this directory cannot be quarantined", name)
	}

	s.logs.topics.Lock()
	defer s.logs.topics.Unlock()
	if l := s.logs.openBelow(name); l != nil {
		return fmt.Errorf("storage: quarantine %s: the log of replica %v is open", name, l.replica)
	}
	if there, err := exists(s.fs, from); err != nil || !there {
		return err
	}

	if err := s.logs.moveToQuarantine(from, stem, reason); err != nil {
		return fmt.Errorf("storage: quarantine %s: %w", name, err)
	}
	return nil
}
