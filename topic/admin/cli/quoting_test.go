//go:build integration

package cli

import (
	"encoding/json"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/kv"
)

var awkwardGroups = []string{`CORP\billing`, "a`echo b`", "no\u00a0break $(echo x)", "it's", `"a" b`}

// pasted returns the arguments that a shell makes of a line.
func pasted(t *testing.T, line string) []string {
	t.Helper()
	platform.NeedUnix(t, "a shell")
	out, err := exec.CommandContext(t.Context(), "sh", "-c", `printf '%s\n' `+line).Output()
	require.NoError(t, err, line)
	return strings.Split(strings.TrimSuffix(string(out), "\n"), "\n")
}

func TestAPastedUndoNamesItsGroup(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 1")

	for _, name := range awkwardGroups {
		require.NoError(t, o.node.ResetGroup(t.Context(), name, "t", stele.FromStart()))
		code, _, errs := runHere(t.Context(), nil, "group", "delete", "-group", name, "-http", o.url)
		require.Zero(t, code, errs)

		_, undo, _ := strings.Cut(errs, "undo: ")
		require.Equal(t, []string{"cluster", "group", "reset", "-group", name, "-topic", "t", "-to", "0=start", "-http", o.url}, pasted(t, undo))
	}
}

func TestPastedAdviceNamesItsGroupAndCluster(t *testing.T) {
	for _, name := range awkwardGroups {
		advice := problem.Subject{Group: name}.Fill("Run `stele group delete -group {group}`, if it's unused.")
		addr, _ := fake(t, func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(api.ProblemList{Problems: []api.Problem{{Detail: advice, Advice: advice}}})
		})

		_, out, _ := runHere(t.Context(), nil, "health", "-http", addr)
		commands := regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(out, -1)
		require.Len(t, commands, 2, out)
		for _, command := range commands {
			require.Equal(t, []string{"stele", "group", "delete", "-group", name, "-http", addr}, pasted(t, command[1]))
		}
	}
}

func TestMessagesCannotControlTheTerminal(t *testing.T) {
	const text = "café\x1b[2J\u009b"
	addr, _ := fake(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusBadRequest)
		_ = json.NewEncoder(w).Encode(api.AnswerError{Error: "bad record " + text, Outcome: "refused"})
	})

	for _, command := range []string{"produce -topic t", "topics -json", "create " + text, "topics -" + text, "inspect " + text} {
		args := append(strings.Fields(command), "-http", addr)
		code, out, errs := runHere(t.Context(), strings.NewReader("a\n"), args...)
		require.NotZero(t, code, command)
		require.Contains(t, out+errs, `café\x1b[2J\u009b`, command)
		require.False(t, strings.ContainsAny(out+errs, "\x1b\u009b"), "%q: %q", command, out+errs)
	}
}

func TestValuesAreRawUnlessTheyAreJSON(t *testing.T) {
	t.Parallel()
	const value = "\x1b[2J\u009b\u00a0\x7f"
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	mustRun(t, value+"\n"+value+"\n", "produce", "-topic", "t", "-http", o.url)
	store, err := kv.Open(t.Context(), o.node, "s", kv.Config{})
	require.NoError(t, err)
	_, err = store.Commit(t.Context(), kv.Put("k", []byte(value)))
	require.NoError(t, err)

	for _, command := range []string{"consume -topic t", "scan -topic t", "group consume -group g -topic t -n 1", "kv get -store s -key k"} {
		raw, _, _ := strings.Cut(o.out(command), "\n")
		require.Equal(t, value, raw, command)

		line, _, _ := strings.Cut(o.out(command+" -json"), "\n")
		require.False(t, strings.ContainsAny(line, "\x1b\u009b\x7f"), "%s: %q", command, line)
		var record struct{ Value string }
		require.NoError(t, json.Unmarshal([]byte(line), &record))
		require.Equal(t, value, record.Value, command)
	}
}
