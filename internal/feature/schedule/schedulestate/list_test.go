package schedulestate

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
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

func FuzzHasRecords(f *testing.F) {
	s := open(f)
	apply(f, s, 1, declaration("d", "@daily", 500, 1000))

	known := HasRecords(storage.Incarnation{1})
	require.Equal(f, "\x01"+strings.Repeat("\x00", 256)+"\x01"+strings.Repeat("\x00", 15), string(known), "a changed format needs a new version")
	topic := known[MaxID+1:]
	f.Add(topic)
	f.Add(topic[:15])
	f.Add(make([]byte, 16))

	f.Fuzz(func(t *testing.T, data []byte) {
		response, err := s.Query(t.Context(), append(known[:MaxID+1:MaxID+1], data...))
		require.NoError(t, err)
		found, err := ReadResult(response)
		require.NoError(t, err)
		require.Equal(t, bytes.Equal(data, topic), found)
	})
}
