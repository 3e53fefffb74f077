package examples

import (
	"os/exec"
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
