//go:build integration

package cli

import (
	"bytes"
	"context"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
)

// asProgram makes the test binary be the program: the tests start it as node
// processes, and nothing has to be built.
const asProgram = "CLUSTER_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		os.Exit(run(context.Background(), os.Args[1:], testConsole(os.Stdin, os.Stdout, os.Stderr)))
	}
	goleak.VerifyTestMain(m)
}

// testConsole has the defaults of examples/cluster.
func testConsole(in io.Reader, out, err io.Writer) console {
	return console{in: in, out: out, err: err, name: "cluster", http: daemon.LocalHTTP, insecure: true}
}

// runHere runs a command in this process.
func runHere(ctx context.Context, in io.Reader, args ...string) (code int, out, errs string) {
	var o, e bytes.Buffer
	code = run(ctx, args, testConsole(in, &o, &e))
	return code, o.String(), e.String()
}

// mustRun runs a command that has to succeed.
func mustRun(t *testing.T, in string, args ...string) string {
	t.Helper()
	code, out, errs := runHere(t.Context(), strings.NewReader(in), args...)
	require.Zero(t, code, "%q: %s%s", args, out, errs)
	return out
}

func TestUsage(t *testing.T) {
	longtest.SkipSlow(t)
	platform.NeedUnix(t, "the text of system errors")
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"", 2, "Usage:"},
		{"-h", 0, "verify and compare them"},
		{"help", 0, "Usage:"},
		{"prodcue", 2, "unknown command \"prodcue\"; `cluster -h` lists them"},
		{"produce -h", 0, "-at-least-once"},
		{"node -h", 0, "-advertise"},
		{"node", 2, "-name is missing"},
		{"node -nmae a", 2, "flag provided but not defined: -nmae; `cluster node -h` explains"},
		{"node -name a -log loud", 2, "debug, info, warn or error"},
		{"node -name a -peers a", 2, "name=host:port"},
		{"node -name a -peers a=127.0.0.1:1", 2, "-http is missing"},
		{"node -name a -advertise 127.0.0.1:1", 2, "-peers has 127.0.0.1:7101 for a"},
		{"node -name a -stop-timeout 0s", 2, "want more than 0"},
		{"node -name z", 2, "-name z is not one of -peers (a, b, c)"},
		{"node -name a -http 127.0.0.1:0 -peers a=127.0.0.1:70000 -dir x", 1, "InitialMembers[0].Addr"},
		{"node -name d -join 127.0.0.1", 2, "-advertise is missing"},
		{"node -join 127.0.0.1:1 -disposable", 2, "-disposable requires -stop-wait"},
		{"node -join 127.0.0.1:1 -max-version 99", 2, "-max-version 99: want 9 to"},
		{"node -join 127.0.0.1:1 -max-version 8", 2, "first raise this setting on all its members"},
		{"node -name d -join 127.0.0.1:1 -peers d=127.0.0.1:2", 2, "-join and -peers"},
		{"node -name d -join nowhere -advertise 127.0.0.1:2 -http 127.0.0.1:0 -dir x", 1, "Join[0]"},
		{"decommission", 2, "-name is missing"},
		{"decommission -name d -cancel -wait", 2, "-cancel goes with no other flag"},
		{"decommission -name d -plan -wait", 2, "-plan does nothing"},
		{"promote", 2, "-name is missing"},
		{"forget", 2, "-replica is missing"},
		{"transfer", 2, "-to is missing"},
		{"transfer -to a -partition 1", 2, "-partition goes with -topic"},
		{"join -name d", 2, "-join is missing"},
		{"members -http 127.0.0.1:1 -timeout 100ms", 1, "connection refused"},
		{"create lines", 2, "a topic is named by -topic lines"},
		{"produce -topic t file.txt", 2, "records come from standard input: < file.txt"},
		{"produce file.txt -topic t", 2, "records come from standard input: < file.txt"},
		{"create -topic t -keep-age 7", 2, "such as 30s, 12h or 7d"},
		{"create -topic t -keep-bytes 1G", 2, "1.5GB (powers of 1000) or 2GiB"},
		{"topics -http http://127.0.0.1:1/ -timeout 100ms", 1, "dial tcp 127.0.0.1:1: connect: connection refused"},
		{"topics -http http://127.0.0.1:1/ui", 2, "without a user or a path"},
		{"topics -http http://127.0.0.1:1 -https", 2, "asks for HTTPS"},
		{"node -name a -http https://127.0.0.1:1", 2, "https:// with -http-cert"},
		{"can-stop", 2, "-name is missing"},
		{"create", 2, "-topic is missing"},
		{"create -topic x -partitions 0", 2, "want 1 to 10000"},
		{"create -topic x -partitions 99999999999", 2, "want 1 to 10000"},
		{"delete", 2, "-topic is missing"},
		{"produce -topic x -partition -2", 2, "-1 for any"},
		{"produce -topic x -http ,", 2, "-http is empty"},
		{"produce -topic x -timeout -1s", 2, "want more than 0"},
		{"consume -topic x -from yesterday", 2, "want start, end or an offset from 0"},
		{"consume -topic x -n -1", 2, "want a number from 0"},
		{"status -http 127.0.0.1:1", 1, "connection refused"},
		{"topics -http 127.0.0.1:1 -timeout 100ms", 1, "connection refused"},
		{"quarantine -h", 0, "explains each"},
		{"recover -h", 0, "cluster recover survey -dir DIR"},
		{"recover", 2, "-dirs is missing"},
		{"recover -yes", 2, "-dirs is missing"},
		{"recover -dirs x -plan y", 2, "-plan goes with -yes"},
		{"recover undo", 2, "unexpected argument \"undo\": want -dirs, or one of survey, plan, apply, end-hold and salvage"},
		{"recover .", 2, "directories go behind -dirs"},
		{"recover -dirs does-not-exist", 1, "no such file or directory"},
		{"recover survey", 2, "survey: -dir is missing"},
		{"recover survey -h", 0, "Nothing is changed"},
		{"recover survey -dir .", 1, ". is no directory of a node"},
		{"recover plan", 2, "plan: want the file of one survey"},
		{"recover plan flags.go", 1, "flags.go: invalid character"},
		{"recover apply -dir x", 2, "apply: -plan is missing"},
		{"recover apply -plan x", 2, "apply: -dir is missing"},
		{"recover salvage", 2, "salvage: -dir is missing"},
		{"recover salvage -dir .", 1, ". is no directory of a node"},
		{"recover end-hold", 2, "end-hold: -epoch is missing"},
		{"inspect", 2, "want one directory or several"},
		{"inspect does-not-exist", 2, "cannot read: open does-not-exist: no such file or directory"},
		{"inspect .", 2, "cannot read: . is no directory of a node"},
	} {
		code, out, errs := runHere(t.Context(), strings.NewReader(""), strings.Fields(c.args)...)
		require.Equal(t, c.code, code, "%q: %s", c.args, errs)
		require.Contains(t, out+errs, c.want, "%q", c.args)
		require.NotRegexp(t, `Flags of .*\s*$`, errs, "%q: a heading of nothing", c.args)
	}
	require.NoDirExists(t, "x")
}
