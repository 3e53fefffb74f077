// Package child runs the processes that tests start, signal and kill.
package child

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A Process is one run of a program. It is safe for concurrent use.
type Process struct {
	cmd   *exec.Cmd
	log   string
	ended chan struct{}
}

// Start starts cmd, and appends its output to the file log. If cmd has a standard output already, the
// log gets only the standard error. On Linux, the process dies with its parent.
func Start(cmd *exec.Cmd, log string) (*Process, error) {
	file, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	cmd.Stderr = file
	if cmd.Stdout == nil {
		cmd.Stdout = file
	}
	dieWithParent(cmd)

	p := &Process{cmd: cmd, log: log, ended: make(chan struct{})}
	started := make(chan error)
	go func() {
		// Linux takes the thread for the parent, so no other goroutine may use this one and end it.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()

		started <- cmd.Start()
		_ = cmd.Wait() // ProcessState has the result
		close(p.ended)
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	return p, nil
}

// StartIn is like Start, and kills the process when the test ends. If the test fails, it prints the end of the log.
func StartIn(t testing.TB, cmd *exec.Cmd, log string) *Process {
	t.Helper()
	if _, err := os.Stat(log); err != nil { // once for all processes that share the log
		t.Cleanup(func() {
			if text, _ := os.ReadFile(log); t.Failed() {
				t.Logf("%s ends:\n%s", filepath.Base(log), text[max(0, len(text)-32<<10):])
			}
		})
	}

	p, err := Start(cmd, log)
	require.NoError(t, err)
	t.Cleanup(func() { _ = p.Kill() }) // the test may have stopped it
	return p
}

// Pid returns the process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Signal sends a signal, and does not wait for its effect. It fails if the process has ended.
func (p *Process) Signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// Ended is closed once the process has ended.
func (p *Process) Ended() <-chan struct{} { return p.ended }

// Wait waits until the process has ended, and returns its exit status, or -1 if a signal has ended it.
func (p *Process) Wait() int {
	<-p.ended
	return p.cmd.ProcessState.ExitCode()
}

// WaitFor is like Wait, but gives up after limit, and then ends the process with SIGQUIT.
func (p *Process) WaitFor(limit time.Duration) (status int, _ error) {
	overdue := time.AfterFunc(limit, func() { _ = p.Signal(syscall.SIGQUIT) })
	status = p.Wait()
	if !overdue.Stop() {
		return status, fmt.Errorf("a process did not end within %v; its goroutines are in %s", limit, p.log)
	}
	return status, nil
}

// Kill sends SIGKILL, which also ends a paused process, and waits. It returns an error if the
// process has ended in another way.
func (p *Process) Kill() error {
	_ = p.cmd.Process.Kill() // it fails only if the process is gone
	<-p.ended

	if p.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL {
		return nil
	}
	return p.UnexpectedExit()
}

// UnexpectedExit returns an error if the process has ended.
func (p *Process) UnexpectedExit() error {
	select {
	case <-p.ended:
		return fmt.Errorf("a process ended by itself (%v); see %s", p.cmd.ProcessState, p.log)
	default:
		return nil
	}
}
