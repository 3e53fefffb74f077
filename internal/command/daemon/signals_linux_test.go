//go:build integration

package daemon

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// hangupVariable gives a child process the time for which it waits for a stop after its SIGHUP.
const hangupVariable = "HANGUP_TEST_WAIT"

func TestANodeUnderNohupOutlivesItsTerminal(t *testing.T) {
	require.Equal(t, "survived", closeTerminalOfChild(t, 2*hangupDelay, "nohup"))
}

func TestANodeWithoutNohupStopsWithItsTerminal(t *testing.T) {
	if underNohup {
		t.Skip("the child would inherit that SIGHUP is ignored")
	}
	require.Equal(t, "stopped", closeTerminalOfChild(t, time.Minute))
}

// closeTerminalOfChild runs the test again in a child process, behind the given command. It closes the child's
// terminal, and returns what the child then prints. Signals arrive only in real time.
func closeTerminalOfChild(t *testing.T, wait time.Duration, command ...string) string {
	if wait, err := time.ParseDuration(os.Getenv(hangupVariable)); err == nil {
		awaitHangup(wait)
	}
	longtest.SkipSlow(t)

	window, terminal := openTerminal(t)
	command = append(command, os.Args[0], "-test.run=^"+t.Name()+"$")
	child := exec.CommandContext(t.Context(), command[0], command[1:]...)
	child.Env = append(os.Environ(), hangupVariable+"="+wait.String())
	child.ExtraFiles = []*os.File{terminal}
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: 3}
	out, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())

	lines := bufio.NewScanner(out)
	lines.Scan()
	require.Equal(t, "running", lines.Text())
	require.NoError(t, window.Close())

	lines.Scan()
	require.NoError(t, child.Wait())
	return lines.Text()
}

// awaitHangup is a program that installs its own handler for SIGHUP before it starts its node.
func awaitHangup(wait time.Duration) {
	reloads := make(chan os.Signal, 1)
	signal.Notify(reloads, syscall.SIGHUP)
	stops, _ := StopSignals()
	fmt.Println("running")

	<-reloads
	select {
	case <-stops:
		fmt.Println("stopped")
	case <-time.After(wait):
		fmt.Println("survived")
	}
	syscall.Exit(0) // os.Exit(0) panics in a test
}

// openTerminal returns both ends of a new pseudo-terminal.
func openTerminal(t *testing.T) (window, terminal *os.File) {
	window, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skip("this machine has no pseudo-terminals: ", err)
	}
	t.Cleanup(func() { _ = window.Close() })

	var locked, number uint32
	for request, value := range map[uintptr]*uint32{syscall.TIOCSPTLCK: &locked, syscall.TIOCGPTN: &number} {
		_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, window.Fd(), request, uintptr(unsafe.Pointer(value)))
		require.Zero(t, errno)
	}

	terminal, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = terminal.Close() })
	return window, terminal
}
