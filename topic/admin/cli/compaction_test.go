//go:build integration

package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPutCompactAndTrim(t *testing.T) {
	t.Parallel()
	addr := strings.TrimPrefix(startLone(t).url, "http://")
	for _, step := range []struct {
		command string
		code    int
		output  string
	}{
		{"create -topic kv -partitions 1 -compact -tombstone-age 1h", 0, "created"},
		{"topics", 0, "latest per key"},
		{"put -topic kv -key a -value 1 -if-next 0", 0, "at offset 0"},
		{"put -topic kv -key a -value 2 -if-next 0", 1, "next offset is 1, not 0"},
		{"put -topic kv -key a", 2, "either"},
		{"put -topic kv -key a -delete", 0, "at offset 1"},
		{"compact -topic kv", 0, "compacted"},
		{"consume -topic kv -json", 0, `^\{"partition":0,"offset":1,"timestamp":\d+,"key":"a"\}\n$`},
		{"create -topic log -partitions 1", 0, "created"},
		{"put -topic log -key a -value 1", 0, "at offset 0"},
		{"put -topic log -key a -value 2", 0, "at offset 1"},
		{"trim -topic log -before 1", 2, "-partition"},
		{"trim -topic log -partition 0 -before 1", 0, "deleted"},
		{"consume -topic log", 0, "^2\n$"},
	} {
		code, out, errs := runHere(t.Context(), nil, append(strings.Fields(step.command), "-http", addr)...)
		require.Regexp(t, step.output, out+errs, step.command)
		require.Equal(t, step.code, code, step.command)
	}
}
