//go:build unix

package child

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnExitIsToldFromAKill(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	for range 2 {
		p := StartIn(t, exec.Command("sh", "-c", "echo out; echo error >&2; exit 3"), log)
		require.Equal(t, 3, p.Wait())
		require.ErrorContains(t, p.Kill(), "ended by itself (exit status 3)")
	}
	text, err := os.ReadFile(log)
	require.NoError(t, err)
	require.Equal(t, "out\nerror\nout\nerror\n", string(text))

	p := StartIn(t, exec.Command("sleep", "600"), log)
	require.NoError(t, p.UnexpectedExit())
	require.NoError(t, p.Kill())
}
