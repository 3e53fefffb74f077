//go:build integration

package cli

import (
	"strings"
	"testing"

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
