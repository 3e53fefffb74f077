package ledger

import (
	"errors"
	"fmt"
	"sync"
)

// Violations keeps the first twenty things that a test has found wrong. It is safe for concurrent use.
type Violations struct {
	mu    sync.Mutex
	found []error
}

// Violate notes a violation.
func (v *Violations) Violate(format string, args ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.found) < 20 {
		v.found = append(v.found, fmt.Errorf(format, args...))
	}
}

// Err returns the violations, one to a line, or nil if there is none.
func (v *Violations) Err() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return errors.Join(v.found...)
}
