package fetch

import (
	"encoding/base64"
	"encoding/binary"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

func TestCursorFormat(t *testing.T) {
	topics := []*Progress{
		{"a", storage.Incarnation{1}, []ext.Position{ext.Oldest(), {Mark: ext.Mark{Epoch: 2, Offset: 300}, Guard: 7}}},
		{"b", storage.Incarnation{2}, []ext.Position{{}}},
	}
	text, err := os.ReadFile("testdata/cursor-v1.golden")
	require.NoError(t, err)
	golden := strings.TrimSpace(string(text))
	require.Equal(t, golden, FormatCursor(topics))
	got, err := ParseCursor(golden)
	require.NoError(t, err)
	require.Equal(t, topics, got)
	for i := 1; i < len(golden); i++ {
		for _, bad := range []string{golden[:i], golden[:i] + string(rune(golden[i]^1)) + golden[i+1:]} {
			_, err := ParseCursor(bad)
			require.ErrorIs(t, err, errCursor, bad)
		}
	}
}

func FuzzCursor(f *testing.F) {
	f.Add([]byte("\x01a0123456789abcdef\x01\x05\x00\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		b = binary.LittleEndian.AppendUint32(b[:len(b):len(b)], codec.Checksum(b))
		c := cursorPrefix + base64.RawURLEncoding.EncodeToString(b)
		if topics, err := ParseCursor(c); err == nil {
			require.Equal(t, c, FormatCursor(topics))
		}
	})
}
