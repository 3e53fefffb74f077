// Package cmdline holds what the command lines of this module share: exit codes, and flags for
// durations, addresses and credentials.
package cmdline

import (
	"errors"
	"flag"
	"fmt"
)

// Exit codes.
const (
	ExitOK      = 0
	ExitFailed  = 1
	ExitUsage   = 2 // the command line is invalid
	ExitRemoved = 3 // the node is no longer a member
	ExitFenced  = 4 // a forced recovery excluded the node
	ExitBlocked = 5 // a node cannot stop or leave now
	ExitApply   = 6 // a recovery plan must be applied to the node's directory
	ExitLocal   = 7 // there is no metadata leader, so the output is one node's view

	ExitWarning  = 8 // there are problems, and none is critical
	ExitCritical = 9 // there is a critical problem
)

// An ExitError is an error with its own exit code.
type ExitError struct {
	Code int
	Text string
}

func (e *ExitError) Error() string { return e.Text }

// Exit returns an *ExitError.
func Exit(code int, text string) error { return &ExitError{code, text} }

// A UsageError reports an invalid command line.
type UsageError struct{ Text string }

func (e *UsageError) Error() string { return e.Text }

// Usagef returns a *UsageError.
func Usagef(format string, args ...any) error { return &UsageError{fmt.Sprintf(format, args...)} }

// ExitCode returns the exit code of a program that ends with err.
func ExitCode(err error) int {
	if exit, ok := errors.AsType[*ExitError](err); ok {
		return exit.Code
	}
	switch {
	case err == nil, errors.Is(err, flag.ErrHelp):
		return ExitOK
	case errors.As(err, new(*UsageError)):
		return ExitUsage
	}
	return ExitFailed
}
