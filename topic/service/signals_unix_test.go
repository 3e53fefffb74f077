//go:build unix

package service

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestMainSurvivesAClosedLogAndAHangup(t *testing.T) {
	if os.Getenv("STELE_NAME") == "signaled" { // this is the process that the test has started
		os.Args = []string{"shop", "-serve="}
		Main(stele.Config{DiskReserve: -1}, func(context.Context, *Service) error { return nil })
	}

	longtest.SkipSlow(t)
	reader, log, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, reader.Close())
	defer log.Close()

	addrs := freeport.Addrs(t, 2)
	process := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	process.Env = append(os.Environ(), "STELE_NAME=signaled", "STELE_PEERS=signaled="+addrs[0], "STELE_HTTP="+addrs[1], "STELE_DIR="+t.TempDir())
	process.Stderr = log
	process.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // no terminal, as under a supervisor
	require.NoError(t, process.Start())

	api := probes(addrs[1])
	api.await(t, "/ready", http.StatusOK, "ready")
	require.NoError(t, process.Process.Signal(syscall.SIGHUP))
	api.await(t, "/in-sync", http.StatusOK, "in-sync")

	require.NoError(t, process.Process.Signal(syscall.SIGTERM))
	require.NoError(t, process.Wait())
}
