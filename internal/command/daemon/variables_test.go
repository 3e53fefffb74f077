//go:build integration

package daemon

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
)

func TestACredentialThatIsSetButUnusedStopsTheStart(t *testing.T) {
	const value = "secret-0123456789"
	for _, name := range []string{
		"STELE_SECRET", "STELE_SECRET_FILE", "STELE_KEYRING_FILE", "STELE_CERT_DIR", "STELE_TLS_CERT", "STELE_TLS_CLIENT_CA",
		"STELE_HTTP_CERT", "STELE_TOKEN", "STELE_API_TOKEN_FILE", "STELE_RULES_FILE",
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, value)
			err := parse(new(Flags))
			require.ErrorAs(t, err, new(*cmdline.UsageError))
			require.ErrorContains(t, err, name+" is set")
			require.NotContains(t, err.Error(), value)

			t.Setenv(name, "")
			require.NoError(t, parse(new(Flags)))
		})
	}
}

func TestTheAdviceForAnUnusedCredentialDoesNotSplitTheCluster(t *testing.T) {
	t.Setenv("STELE_TOKEN", "token-0123456789")
	require.NotContains(t, parse(new(Flags)).Error(), "all nodes", "a token concerns only this node")

	t.Setenv("STELE_SECRET", "secret-0123456789")
	require.ErrorContains(t, parse(new(Flags)), "unset the variable, or give -secret-file to all nodes in one restart")
}

func TestACredentialOfTheSameKindCountsAsItsUse(t *testing.T) {
	const secret = "secret-0123456789"
	file := write(t, filepath.Join(t.TempDir(), "secret"), secret)

	t.Setenv("STELE_SECRET", secret)
	require.NoError(t, parse(&Flags{Config: stele.Config{Secret: []byte(secret)}}), "the program has read it")
	require.NoError(t, parse(new(Flags), "-secret-file", file))

	t.Setenv("STELE_TLS_CERT", "tls.crt")
	require.ErrorContains(t, parse(new(Flags), "-secret-file", file), "STELE_TLS_CERT", "a secret does not encrypt")
}
