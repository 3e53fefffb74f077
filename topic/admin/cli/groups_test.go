//go:build integration

package cli

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestGroupAndScanCommands(t *testing.T) {
	l := startLone(t)
	args := func(s string) []string { return strings.Fields(s + " -http " + strings.TrimPrefix(l.url, "http://")) }
	do := func(s string) string { return mustRun(t, "", args(s)...) }
	do("create -topic t -partitions 1")
	mustRun(t, "a\nb\n", args("produce -topic t")...)
	_, out, cursor := runHere(t.Context(), nil, args("scan -topic t")...)
	require.Equal(t, "a\nb\n", out)
	mustRun(t, "c\n", args("produce -topic t")...)
	require.Equal(t, "c\n", do("scan -topic t -cursor "+cursor))
	require.Regexp(t, `0 +0 +3\n`, do("offsets -topic t"))

	require.Equal(t, "a\nb\n", do("group consume -group g -topic t -n 2"))
	require.Contains(t, do("group describe -group g"), "g: 0 members, lag 1")
	require.Equal(t, "c\n", do("group consume -group g -topic t -n 1"))
	status, _ := l.do(t, "POST", "/groups/g/reset?topic=t", "")
	require.Equal(t, 400, status)
	do("group reset -group g -topic t -to 1")
	require.Equal(t, "b\n", do("group consume -group g -topic t -n 1"))
	require.Equal(t, "g\n", do("group list"))
	do("group delete -group g")
	status, _ = l.do(t, "GET", "/groups/g", "")
	require.Equal(t, 404, status)

	do("group reset -group a/b?c%:d -topic t -to 1")
	require.Equal(t, "a/b?c%:d\n", do("group list"))
	do("group delete -group a/b?c%:d")
}

// A readerFunc is an operator who does something before answering.
type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func TestPruneDeletesOnlyWhatWasConfirmed(t *testing.T) {
	o := newOperator(t)
	o.out("create -topic t")
	const prune = "group prune -match * -unused-for 1ms"
	abandon := func(name string) {
		o.out("group reset -yes -topic t -to start -group " + name)
		require.Eventually(t, func() bool { return strings.Contains(o.out(prune+" -dry-run"), "the group "+name) }, time.Minute, 10*time.Millisecond)
	}
	abandon("listed")

	t.Setenv(confirmVariable, "1")
	code, _, errs := o.run(readerFunc(func(p []byte) (int, error) {
		abandon("meanwhile")
		return copy(p, "y\n"), nil
	}), prune)
	require.Zero(t, code, errs)
	require.Equal(t, "meanwhile\n", o.out("group list"))
}

func TestPruneAsksNothingIfItCannotList(t *testing.T) {
	t.Setenv(confirmVariable, "1")
	addr, _ := fake(t, func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "/dry-run/groups", r.URL.Path)
		writeRetry(w, http.StatusServiceUnavailable, "no leader")
	})

	code, _, errs := runHere(t.Context(), strings.NewReader("y\n"), words("group prune -match * -unused-for 1h -timeout 300ms -http "+addr)...)
	require.Equal(t, 1, code)
	require.NotContains(t, errs, "Go on?")
}
