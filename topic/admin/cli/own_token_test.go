//go:build integration

package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/admin/internal/client"
)

func TestTheCommandUsesTheTokenFileOfItsContainer(t *testing.T) {
	got := make(chan string, 10)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		got <- strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
		_, _ = io.WriteString(w, "{}")
	}))
	defer node.Close()

	dir := t.TempDir()
	for _, name := range []string{"own", "given"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(name+"-0123456789abcdef\n"), 0o600))
	}

	t.Setenv(tokenFileVariable, filepath.Join(dir, "own"))
	mustRun(t, "", "members", "-http", node.URL)
	require.Equal(t, "own-0123456789abcdef", <-got)

	mustRun(t, "", "members", "-http", node.URL, "-api-token-file", filepath.Join(dir, "given"))
	require.Equal(t, "given-0123456789abcdef", <-got)
}

func TestAnUnreadableTokenFileFailsOnlyCommandsThatNeedAToken(t *testing.T) {
	var needsToken atomic.Bool
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if needsToken.Load() {
			w.WriteHeader(http.StatusUnauthorized)
		}
		_, _ = io.WriteString(w, `{"error":"no token","outcome":"refused"}`)
	}))
	defer node.Close()

	t.Setenv(tokenFileVariable, filepath.Join(t.TempDir(), "missing"))
	mustRun(t, "", "members", "-http", node.URL)

	needsToken.Store(true)
	code, _, errs := runHere(t.Context(), nil, "members", "-http", node.URL)
	require.NotZero(t, code)
	require.Contains(t, errs, tokenFileVariable)
	require.Contains(t, errs, "cannot read it")
}

func TestTheTokenFileOfTheContainerIsOnlyForItsOwnMachine(t *testing.T) {
	t.Setenv(tokenFileVariable, filepath.Join(t.TempDir(), "missing"))

	var creds client.Credentials
	addOwnToken(&creds)
	require.True(t, creds.LocalOnly)
}
