package daemon

import (
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// The functions in this file change the whole process. They are only for the entry points to which a program
// leaves its signals: service.Main and the stele command.

// hangupDelay is the time that a terminal gets to close after its SIGHUP.
const hangupDelay = time.Second

// underNohup is read at the start, because a program's own handler for SIGHUP hides that the signal was ignored.
var underNohup = signal.Ignored(syscall.SIGHUP)

// StopSignals returns the signals that ask a node to stop, until release is called. They are SIGTERM, Ctrl-C, and
// the SIGHUP of a terminal that has closed.
//
// Any other SIGHUP is left to the program's own handler, if it has one. It usually asks for a reload, which
// a node does by itself. A supervisor would take an exit for deliberate, and would not restart the node.
func StopSignals() (_ <-chan os.Signal, release func()) {
	stops := make(chan os.Signal, 2)
	signal.Notify(stops, os.Interrupt, syscall.SIGTERM)

	hangups := make(chan os.Signal, 1)
	if !underNohup { // nohup asks to outlive the terminal
		signal.Notify(hangups, syscall.SIGHUP)
	}

	released := make(chan struct{})
	var watching sync.WaitGroup
	if hasTerminal() {
		watching.Go(func() { forwardHangup(hangups, stops, hasTerminal, released) })
	}

	return stops, func() {
		signal.Stop(stops)
		signal.Stop(hangups)
		close(released)
		watching.Wait()
	}
}

// forwardHangup passes on the first SIGHUP after which the terminal is gone. Both the shell and the kernel may
// send one, and a second signal would abort the stop.
func forwardHangup(hangups <-chan os.Signal, stops chan<- os.Signal, hasTerminal func() bool, released <-chan struct{}) {
	var check <-chan time.Time
	for {
		select {
		case <-released:
			return
		case <-hangups:
			check = time.After(hangupDelay)
		case <-check:
			if hasTerminal() {
				continue
			}

			select {
			case stops <- syscall.SIGHUP:
			case <-released:
			}
			return
		}
	}
}

// hasTerminal reports whether the process has a controlling terminal.
func hasTerminal() bool {
	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}

	_ = terminal.Close() // nothing was written
	return true
}

// SurviveClosedLog makes a write to standard output or error fail if the reader has gone, until release is called.
// By default, such a write ends a Go program with SIGPIPE.
func SurviveClosedLog() (release func()) {
	// Child processes would inherit the effect of signal.Ignore.
	unread := make(chan os.Signal, 1)
	signal.Notify(unread, syscall.SIGPIPE)
	return func() { signal.Stop(unread) }
}
