//go:build integration && unix

package cli

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// closedLog returns a pipe whose reader has gone.
func closedLog(t *testing.T) *os.File {
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, reader.Close())
	t.Cleanup(func() { require.NoError(t, writer.Close()) })
	return writer
}

func TestANodeSurvivesAClosedLogAndAHangup(t *testing.T) {
	longtest.SkipSlow(t)
	addrs := freeport.Addrs(t, 2)
	cmd, _ := program(t, "node -name a -peers a="+addrs[0]+" -dir "+t.TempDir(), addrs[1])
	cmd.Stderr = closedLog(t)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // no terminal, as under a supervisor
	require.NoError(t, cmd.Start())

	node := &process{t: t, name: "a", http: addrs[1]}
	node.waitReady()
	require.NoError(t, cmd.Process.Signal(syscall.SIGHUP))
	mustRun(t, "", "create", "-topic", "t", "-http", node.http)
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(t, cmd.Wait())
}

func TestAClosedLogDoesNotHideTheExitStatusOfANode(t *testing.T) {
	cmd, _ := program(t, "node -no-such-flag", "127.0.0.1:0")
	cmd.Stderr = closedLog(t)
	require.EqualError(t, cmd.Run(), "exit status 2")
}
