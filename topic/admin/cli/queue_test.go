//go:build integration

package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQueue(t *testing.T) {
	l := startLone(t)
	cluster := func(in, line string) string {
		return mustRun(t, in, append(strings.Fields(line), "-http", strings.TrimPrefix(l.url, "http://"))...)
	}
	queue := func(line string) string { return cluster("", "queue "+line+" -topic tasks -name q") }
	receive := func(value string) string {
		var m struct{ Value, Receipt string }
		require.NoError(t, json.Unmarshal([]byte(queue("receive -wait 20s")), &m))
		require.Equal(t, value, m.Value)
		return m.Receipt
	}
	cluster("", "create -topic tasks -partitions 1")
	cluster("a\nb\n", "produce -topic tasks")
	queue("create -visibility 1h")
	require.Regexp(t, `(?s)retry.delay\W+1s.*max.retry.delay\W+1m0s`, strings.ToLower(queue("describe")), "the defaults")
	old := receive("a")
	queue("extend -for 2h -receipts " + old)
	queue("nack -receipts " + old)
	queue("ack -receipts " + receive("a"))
	require.Regexp(t, `q +1 +0 +0 +0 +\S+ +1 +0 +0\n`, queue("list"))
	for path, want := range map[string]int{"q/ack?receipts=" + old: 409, "q/ack?receipts=x": 400, "q/ack": 400, "q/eat": 400, "r/receive": 404, "q": 409} {
		status, text := l.do(t, "POST", "/topics/tasks/queues/"+path, "")
		require.Equal(t, want, status, "%s: %s", path, text)
	}
	queue("replay -from end -drop-jobs")
	require.Empty(t, queue("receive -wait 10ms"))
	queue("delete")
}
