//go:build integration

package cli

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

const testToken = "0123456789abcdef-secret"

func saveToken(t *testing.T) string {
	file := filepath.Join(t.TempDir(), "the token")
	require.NoError(t, os.WriteFile(file, []byte(testToken), 0o600))
	return file
}

// runIn runs a command as in a shell that has an address and testToken in its variables.
func runIn(t *testing.T, addr string, args ...string) (code int, output string) {
	var out strings.Builder
	code = Run(t.Context(), Config{HTTP: addr, Token: testToken, Stdout: &out, Stderr: &out}, args)
	require.NotContains(t, out.String(), testToken)
	return code, out.String()
}

func TestAPrintedUndoReachesTheSameCluster(t *testing.T) {
	t.Parallel()
	staging := newOperator(t)
	staging.out("create -topic t")
	production, asked := fake(t, http.NotFound)
	file := saveToken(t)

	for addr, flags := range map[string][]string{
		production:  {"-http", staging.url, "-api-token-file", file},
		staging.url: nil, // the variable is set for one command
	} {
		code, out := runIn(t, addr, append(words("delete -topic t -grace 1h"), flags...)...)
		require.Zero(t, code, out)
		undo := regexp.MustCompile(`undo: stele (.*)`).FindStringSubmatch(out)[1]
		require.Contains(t, out, "`stele "+undo+"` brings it back")
		require.Subset(t, words(undo), flags)

		code, out = runIn(t, production, words(undo)...)
		require.Zero(t, code, out)
	}
	require.Zero(t, asked.Load())
}

func TestAdviceReachesTheSameCluster(t *testing.T) {
	const advice = "`stele init@`, `stele queue delete -topic t -name q@`, `stele group delete -group 'a`b'@`, " +
		"`stele archive status@`, `stele cert renew`, `stele rules check -rules-file FILE`, `stele node`, `stele topics -h`"
	addr, _ := fake(t, func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(api.ProblemList{Problems: []api.Problem{{Advice: strings.ReplaceAll(advice, "@", "")}}})
	})

	for _, format := range []string{"-json=false", "-json"} {
		_, out := runIn(t, addr, "health", format)
		require.Contains(t, out, strings.ReplaceAll(advice, "@", " -http "+addr))
	}
}

func TestARefusalNamesTheSourceOfTheToken(t *testing.T) {
	addr, _ := fake(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
		_ = json.NewEncoder(w).Encode(api.AnswerError{Error: "wrong token", Outcome: "refused"})
	})

	_, out := runIn(t, addr, "topics")
	require.NotContains(t, out, "STELE_TOKEN", "the program has it from elsewhere")

	t.Setenv("STELE_TOKEN", testToken+"\n")
	_, out = runIn(t, addr, "topics")
	require.Contains(t, out, "refused the token from STELE_TOKEN")

	_, out = runIn(t, addr, "topics", "-api-token-file", saveToken(t))
	require.Contains(t, out, "refused the token from -api-token-file")
}

func TestTheServerAddsFlagsToTheSameCommands(t *testing.T) {
	var own target
	own.set([]string{"-http", "a:1"})
	for _, k := range problem.Kinds {
		require.Equal(t, own.addToAdvice(k.Advice), api.AddFlags(k.Advice, own.flags, api.AdviceCallsNode))
	}
}
