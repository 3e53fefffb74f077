package kv

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/feature/store/storeerr"
	"github.com/stelelog/stele/raftlog"
)

// The outcome of these errors is Refused.
var (
	// ErrNotFound means that a key does not exist.
	ErrNotFound = storeerr.KeyNotFound
	// ErrExists means that a key exists, although the write required it to be absent.
	ErrExists = raftlog.Refused(errors.New("kv: key exists"))
	// ErrConflict matches every *ConflictError.
	ErrConflict = storeerr.KeyConflict
	// ErrCompacted means that changes that a watcher needs have left the history. List the
	// keys again and watch from there, as Store.Follow does.
	ErrCompacted = raftlog.Refused(errors.New("kv: the history no longer has the revision"))
	// ErrUnknownRevision means that a watcher's revision is in the future, or was lost in a
	// forced recovery or a restore. List the keys again, and watch from there.
	ErrUnknownRevision = raftlog.Refused(errors.New("kv: unknown revision"))

	// ErrBelowBound means that the sum of an [Add] would be below the bound of [Op.AtLeast]. Like the next two
	// errors, it comes within an *AddError.
	ErrBelowBound = storeerr.BelowBound
	// ErrNotInteger means that the key of an [Add] has a value that is not a decimal integer.
	ErrNotInteger = raftlog.Refused(errors.New("kv: the value is not a decimal integer"))
	// ErrOverflow means that the sum of an [Add], or its key's value, does not fit an int64.
	ErrOverflow = raftlog.Refused(errors.New("kv: the sum does not fit an int64"))

	errMalformed = raftlog.Refused(errors.New("kv: the replica does not understand the request"))
)

// ErrContended means that the function of a transaction is slow, and has run 20 times without a commit, because what it
// had read kept changing. Nothing was changed, and the outcome is Retry.
var ErrContended = raftlog.Retry(errors.New("kv: a slow transaction keeps conflicting: move its slow work out of the function"))

// A rangeChanged is the error of a commit whose transaction has listed a range that has changed. No caller sees it.
type rangeChanged struct{ line string }

func (rangeChanged) Error() string { return "kv: a listed range has changed" }

// An AddError reports the first [Add] of a commit that has failed. Nothing was changed, and the outcome is Refused.
// Its text has neither the key nor the value.
type AddError struct {
	Key   string
	Value int64 // to which the Add would have added; 0 if that is not an int64
	Err   error // ErrBelowBound, ErrNotInteger or ErrOverflow
}

func (e *AddError) Error() string { return e.Err.Error() }

// Unwrap returns e.Err.
func (e *AddError) Unwrap() error { return e.Err }

// A ConflictError reports the first condition of a write that did not hold. Nothing was
// changed. It matches ErrConflict, and also ErrExists if Expected is 0, or ErrNotFound if
// Actual is 0.
type ConflictError struct {
	Key              string // not part of the text
	Expected, Actual Revision
}

func (e *ConflictError) Error() string {
	switch {
	case e.Actual == uncommitted:
		return fmt.Sprintf("%v: the transaction has written it", ErrExists)
	case e.Expected == 0:
		return fmt.Sprintf("%v with revision %d", ErrExists, e.Actual)
	case e.Actual == 0:
		return fmt.Sprintf("%v: want revision %d", ErrNotFound, e.Expected)
	}
	return fmt.Sprintf("kv: key has revision %d: want %d", e.Actual, e.Expected)
}

// Is reports whether target is one of the errors that e matches.
func (e *ConflictError) Is(target error) bool {
	return target == ErrConflict || target == raftlog.ErrRefused ||
		(target == ErrExists && e.Expected == 0) || (target == ErrNotFound && e.Actual == 0)
}
