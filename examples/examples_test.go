package examples

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// These programs check their own results. A test in each would cost the quick suite a link
// only to be skipped.
func TestPrograms(t *testing.T) {
	longtest.Skip(t)
	for _, name := range []string{"fleet", "kvstore", "pipeline", "scheduler", "singleton", "statemachine", "workqueue"} {
		t.Run(name, func(t *testing.T) {
			out, err := exec.CommandContext(t.Context(), "go", "run", "./"+name).CombinedOutput()
			require.NoError(t, err, "%s", out)
		})
	}
}

func TestReplicatedMapIsShort(t *testing.T) {
	source, err := os.ReadFile("statemachine/replicatedmap/main.go")
	require.NoError(t, err)
	require.LessOrEqual(t, strings.Count(string(source), "\n"), 78+18, "a map on hashicorp/raft takes 78 lines; a secret, a log and a stop with a deadline add 18")
}

func TestReplicatedMapSurvivesARestart(t *testing.T) {
	longtest.Skip(t)
	dir := t.TempDir()
	for _, input := range []string{"tea=green\ntea\n", "tea\n"} {
		cmd := exec.CommandContext(t.Context(), "go", "run", "./statemachine/replicatedmap", "-dir", dir)
		cmd.Stdin = strings.NewReader(input)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		require.NoError(t, err)
		require.Equal(t, "green\n", string(out))
	}
}
