//go:build integration

package daemon

import (
	"io"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
)

func TestANodeStartsWithAQuotedSecretAndReportsIt(t *testing.T) {
	path := write(t, filepath.Join(t.TempDir(), "keyring"), "@members secret-0123456789\nann \"hunter2-9876543210\"")
	var n Flags
	require.NoError(t, parse(&n, "-keyring-file", path))
	_, err := n.Config.LoadSecrets()
	require.NoError(t, err)

	n.Config = stele.Config{Name: "a", Dir: t.TempDir(), DiskReserve: -1}
	n.HTTP = "127.0.0.1:0"
	d, err := Start(t.Context(), &n, io.Discard, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, d.Stop(nil)) }()

	require.Eventually(t, func() bool {
		return slices.ContainsFunc(d.Node.Internals().Problems.Own(), func(p problem.Problem) bool { return p.Code == "keyring_quoted" })
	}, 10*time.Second, 10*time.Millisecond)
}

func TestOnlyEnclosingQuotesAreReported(t *testing.T) {
	for _, line := range []string{`ann "hunter2"`, `ann 'hunter2'`, `ann “hunter2”`, `"ann" hunter2`, `"ann hunter2"`, `@members "hunter2"`} {
		require.EqualError(t, checkUnquoted("\n"+line), "-keyring-file: line 2: want a user and a secret without quotes", line)
	}
	for _, line := range []string{``, `ann hunter2`, `ann "hunter2`, `ann hun"ter"2`, `o'neil hunter2'`, `# ann "hunter2"`} {
		require.NoError(t, checkUnquoted(line), line)
	}
}
