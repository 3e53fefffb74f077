package ext_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// Releases up to 0.9.0 know no limit, and read with the guard in which it is stored.
func TestALimitIsStoredAsAGuardThatAdmitsAnyBatch(t *testing.T) {
	for _, limit := range []storage.Offset{0, 7, 1 << 50} {
		d := codec.NewDecoder(ext.AppendPosition(nil, ext.OldestUpTo(limit)), nil)
		p := ext.ReadPosition(&d)

		got, ok := p.Limit()
		require.True(t, ok && p.IsOldest())
		require.Equal(t, limit, got)
		require.True(t, p.Guard.Admit(0, 1<<51, 1<<51))
	}

	_, ok := ext.Oldest().Limit()
	require.False(t, ok)
}
