//go:build integration

package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// Bytes come back as they were sent, whatever they are.
func TestBytes(t *testing.T) {
	t.Parallel()
	l := startLone(t)
	addr := strings.TrimPrefix(l.url, "http://")
	require.Equal(t, "created t: 1 partition on 1 node\n", mustRun(t, "", "create", "-topic", "t", "-partitions", "1", "-http", addr))
	lines := []string{"", "\xff\x00", "<&>\u2028\ufffd", "\\\"\r", strings.Repeat("long ", 1<<18)}
	mustRun(t, strings.Join(lines, "\n"), "produce", "-topic", "t", "-strip-cr=false", "-http", addr)
	require.Equal(t, strings.Join(lines, "\n")+"\n", mustRun(t, "", "consume", "-topic", "t", "-http", addr))
	require.Equal(t, strings.Join(lines[1:3], "\n")+"\n", mustRun(t, "", "consume", "-topic", "t", "-from", "1", "-n", "2", "-http", addr))

	code, out, errs := runHere(t.Context(), strings.NewReader("a\nb\n"+strings.Repeat("x", api.MaxRecord+1)), "produce", "-topic", "t", "-http", addr)
	require.Equal(t, 1, code)
	require.Contains(t, errs, "line 3: it is too long: a record holds at most 16777216 bytes; it and what follows was not sent")
	require.Contains(t, out, "2 records acknowledged")

	code, _, errs = runHere(t.Context(), strings.NewReader("a\nb\n"), "produce", "-topic", "nosuch", "-http", addr)
	require.Equal(t, 1, code)
	require.Contains(t, errs, "lines 1 to 2 refused: ")
}

func TestDeleteWithGrace(t *testing.T) {
	t.Parallel()
	l := startLone(t)
	web := strings.TrimPrefix(l.url, "http://")
	mustRun(t, "", "create", "-topic", "brief", "-http", web)
	require.Regexp(t, "^deleted brief; until 2\\S+Z `cluster undelete -topic brief -http \\S+` brings it back\n$",
		mustRun(t, "", "delete", "-topic", "brief", "-grace", "72h", "-http", web))
	require.Equal(t, "deleted brief\n", mustRun(t, "", "delete", "-topic", "brief", "-http", web))
}

func TestATopicWithoutFlagsKeepsTheOrderOfAFile(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	require.Equal(t, "created t: 1 partition on 1 node\n", o.out("create -topic t"))
	require.Equal(t, "created wide: 3 partitions on 1 node each\n", o.out("create -topic wide -partitions 3"))

	var lines strings.Builder
	for i := range 3 * batchLines {
		fmt.Fprintln(&lines, i)
	}
	mustRun(t, lines.String(), "produce", "-topic", "t", "-http", o.url)
	require.Equal(t, lines.String(), o.out("consume -topic t"))
}

func TestTheCommandAndTheAPICreateWithTheDefaultsOfTheLibrary(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	want, err := o.node.CreateTopic(t.Context(), "library", stele.TopicConfig{})
	require.NoError(t, err)
	o.out("create -topic command")
	o.do(t, "POST", "/topics/api", "")

	for _, name := range []string{"command", "api"} {
		got, err := o.node.DescribeTopic(t.Context(), name)
		require.NoError(t, err)
		require.Equal(t, want.Config, got.Config, name)
	}
}
