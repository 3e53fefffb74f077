package deptest

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRootFileLimit(t *testing.T) {
	files, err := filepath.Glob(filepath.Join("..", "..", "..", "*.go"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	require.LessOrEqual(t, len(files), 36, "too many Go files in the root package: move logic to internal/ and cluster tests to internal/suite/e2e")
}
