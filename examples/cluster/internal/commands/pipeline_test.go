package commands

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTransactAndAccept(t *testing.T) {
	t.Parallel()
	addr := strings.TrimPrefix(startLone(t).url, "http://")
	for _, step := range []struct {
		command string
		code    int
		output  string
	}{
		{"create -topic a -partitions 1", 0, "created"},
		{"create -topic b -partitions 1", 0, "created"},
		{"transact -record a=x -record none=x", 1, "none"},
		{"transact -record a", 2, "TOPIC"},
		{"transact -record a=1 -record b:k=v=w -wait", 0, "committed 2 .*delivered"},
		{"accept -record a=x -record b=x", 1, "one topic"},
		{"accept -record a=2 -record a=3", 0, "accepted 2"},
		{"flush", 0, "flushed"},
		{"consume -topic a", 0, "^1\n2\n3\n$"},
		{"consume -topic b -json", 0, `"key":"k","value":"v=w"`},
	} {
		code, out, errs := runHere(t.Context(), nil, append(strings.Fields(step.command), "-http", addr)...)
		require.Regexp(t, step.output, out+errs, step.command)
		require.Equal(t, step.code, code, step.command)
	}
}
