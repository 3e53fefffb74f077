package service

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestMainCannotControlTheTerminal(t *testing.T) {
	const dirVariable = "TERMINAL_TEST_DIR"
	if dir := os.Getenv(dirVariable); dir != "" { // this is the process that the test has started
		os.Args = []string{"shop", "-name", "a", "-peers", "a=" + freeport.Addr(t), "-dir", dir, "-http", "127.0.0.1:0", "-serve="}
		Main(stele.Config{DiskReserve: -1}, func(_ context.Context, s *Service) error {
			s.Node.Internals().Logger.Warn("logged café\u009b")
			return errors.New("bad record café\x1b[2J")
		})
	}

	longtest.SkipSlow(t)
	process := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	process.Env = append(os.Environ(), dirVariable+"="+t.TempDir())
	out, err := process.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), `logged café\u009b`)
	require.Contains(t, string(out), `bad record café\x1b[2J`)
}
