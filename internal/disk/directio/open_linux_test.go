package directio

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLargePagesUseThePageCache(t *testing.T) {
	// The file is missing, so that the result does not depend on the file system.
	name := filepath.Join(t.TempDir(), "missing")
	_, err := open(name, 4<<10)
	require.ErrorIs(t, err, os.ErrNotExist)
	for _, size := range []int{16 << 10, 64 << 10} {
		_, err := open(name, size)
		require.ErrorIs(t, err, errors.ErrUnsupported)
	}
}
