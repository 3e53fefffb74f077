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
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

var rulesDrills = []drill{{
	code: "rules_invalid", subject: stele.ProblemSubject{Node: "a"}, detail: "line 2", real: true, skip: longtest.Skip,
	cause: addRule("w b raed"),
}, {
	code: "rules_ineffective", subject: stele.ProblemSubject{Node: "a"}, detail: "line 2", real: true, skip: longtest.Skip,
	cause: addRule("w emails/sender read"),
}, {
	code: "keyring_quoted", subject: stele.ProblemSubject{Node: "a"}, detail: "line 2", real: true, skip: longtest.Skip,
	cause: quoteSecret,
}}

// quoteSecret starts a node whose keyring has a secret in quotes.
func quoteSecret(t *testing.T) (*stele.Node, func()) {
	keyring := filepath.Join(t.TempDir(), "keyring")
	write := func(secret string) {
		require.NoError(t, os.WriteFile(keyring, []byte("@members secret-0123456789\nann "+secret), 0o600))
	}
	write(`"secret-9876543210"`)

	return startWithFile(t, "-keyring-file", keyring), func() { write("secret-9876543210") }
}

// startWithFile starts a single node with a flag that names a file.
func startWithFile(t *testing.T, name, path string) *stele.Node {
	flags, set := &daemon.Flags{Peers: daemon.LocalPeers}, flag.NewFlagSet("", flag.ContinueOnError)
	finish := flags.Define(set)
	require.NoError(t, set.Parse([]string{"-name", "a", name, path}))
	require.NoError(t, finish())

	flags.Config, flags.HTTP = stele.Config{Name: "a", Dir: t.TempDir(), Authorize: flags.Config.Authorize}, "127.0.0.1:0"
	d, err := daemon.Start(t.Context(), flags, io.Discard, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Stop(nil)) })
	return d.Node
}

// addRule adds a second line to the rules of a running node.
func addRule(line string) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		rules := filepath.Join(t.TempDir(), "rules")
		write := func(text string) { require.NoError(t, os.WriteFile(rules, []byte(text), 0o600)) }
		write("w a read")
		node := startWithFile(t, "-rules-file", rules)
		write("w a read\n" + line)
		return node, func() { write("w a read\nw b read") }
	}
}
