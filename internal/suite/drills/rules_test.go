//go:build integration

package drills

import (
	"flag"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/daemon"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

var rulesDrills = []drill{{
	code: "rules_invalid", subject: stele.ProblemSubject{Node: "a"}, detail: "line 2", real: true, skip: longtest.Skip,
	cause: addRule("w b raed"),
}, {
	code: "rules_ineffective", subject: stele.ProblemSubject{Node: "a"}, detail: "line 2", real: true, skip: longtest.Skip,
	cause: addRule("w emails/sender read"),
}}

// addRule adds a second line to the rules of a running node.
func addRule(line string) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		rules := filepath.Join(t.TempDir(), "rules")
		write := func(text string) { require.NoError(t, os.WriteFile(rules, []byte(text), 0o600)) }
		write("w a read")
		flags, set := &daemon.Flags{Peers: daemon.LocalPeers}, flag.NewFlagSet("", flag.ContinueOnError)
		finish := flags.Define(set)
		require.NoError(t, set.Parse([]string{"-name", "a", "-rules-file", rules}))
		require.NoError(t, finish())
		flags.Config, flags.HTTP = stele.Config{Name: "a", Dir: t.TempDir(), Authorize: flags.Config.Authorize}, "127.0.0.1:0" // a single node
		d, err := daemon.Start(t.Context(), flags, io.Discard, nil)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, d.Stop(nil)) })
		write("w a read\n" + line)
		return d.Node, func() { write("w a read\nw b read") }
	}
}
