//go:build integration

package api

import (
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/stelelog/stele"
)

func TestContentIsBoundedAndPrintable(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		field := rapid.OneOf(rapid.SliceOf(rapid.Byte()), rapid.Map(rapid.String(), func(s string) []byte { return []byte(s) }))
		r := stele.Record{Key: field.Draw(t, "key"), Value: field.Draw(t, "value")}
		for _, key := range rapid.SliceOf(rapid.String()).Draw(t, "headers") {
			r.Headers = append(r.Headers, stele.Header{Key: key, Value: field.Draw(t, "header")})
		}
		limit := rapid.IntRange(1, 60).Draw(t, "limit")
		c, size := ContentOf(&r, limit)
		whole, wholeSize := ContentOf(&r, 0)
		require.LessOrEqual(t, size, 3*limit)
		require.Equal(t, size < wholeSize, c.Cut)
		require.False(t, whole.Cut)
		require.False(t, utf8.Valid(r.Value) && c.Value64 != nil, "text stays text")
		require.Equal(t, c.ValueText(), Printable(c.ValueText()))
	})
}
