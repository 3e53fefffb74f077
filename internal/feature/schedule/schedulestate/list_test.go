package schedulestate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzReadPage(f *testing.F) {
	seed := []byte("\x01t\x01\x02idIIIIIIIIIIIIIIII\x07\x05\x06\x00\x02v\x00")
	items, cursor, err := ReadPage(seed)
	require.NoError(f, err)
	require.Equal(f, []any{"t", "id", uint64(7), "v"}, []any{cursor, items[0].ID, items[0].At, string(items[0].Record.Value)})
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		items, _, _ := ReadPage(b)
		require.LessOrEqual(t, len(items), min(len(b), pageItems))
	})
}
