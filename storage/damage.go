package storage

import (
	"errors"
	"fmt"
)

// ErrLocked is returned when the directory is already open, in this or another process.
var ErrLocked = errors.New("storage: the directory is in use")

// DamageError reports that stored data is corrupt or unreadable. It concerns only data that was
// durable, never a torn write at the end of the journal. The affected files are left unchanged.
type DamageError struct {
	Path   string // the file or directory
	Offset int64  // start of the corrupt unit in the file; 0 for the whole file
	Reason string
	Err    error // the file system's error; nil if the data was read and is invalid
}

func (e *DamageError) Error() string {
	s := fmt.Sprintf("storage: %s is damaged at byte %d: %s", e.Path, e.Offset, e.Reason)
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

func (e *DamageError) Unwrap() error { return e.Err }

// FormatError reports an intact file in an unsupported format, most likely written by a newer
// release.
type FormatError struct {
	Path   string
	Reason string
}

func (e *FormatError) Error() string {
	return fmt.Sprintf("storage: %s: %s (written by a newer release?)", e.Path, e.Reason)
}
