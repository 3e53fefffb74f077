//go:build integration && unix

package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// program returns the command as a process whose standard streams are pipes.
func program(t *testing.T, command, url string, env ...string) (*exec.Cmd, *strings.Builder) {
	cmd, errs := exec.CommandContext(t.Context(), os.Args[0], append(words(command), "-http", url)...), new(strings.Builder)
	cmd.Env, cmd.Stdin, cmd.Stderr = append(os.Environ(), append(env, asProgram+"=1")...), strings.NewReader("y\n"), errs
	return cmd, errs
}

func TestAnInterruptedCommandSaysSo(t *testing.T) {
	t.Parallel()
	arrived := make(chan struct{}, 1)
	slow := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			arrived <- struct{}{}
			<-r.Context().Done()
		}
	}))
	defer slow.Close()
	cmd, errs := program(t, "kv delete -store s -prefix a", slow.URL)
	require.NoError(t, cmd.Start())
	<-arrived
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.EqualError(t, cmd.Wait(), "signal: terminated", "a shell must see the signal")
	require.Equal(t, "interrupted: "+effectUnknown+"\n", errs.String())
}

func TestAScriptIsNotAskedAndLogsNoValues(t *testing.T) {
	t.Parallel()
	const effect = `{"summary":"deletes keys","private":true,"old":[{"name":"key","value":"SECRET"}]}`
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/dry-run/") {
			_, _ = io.WriteString(w, effect)
		} else {
			_, _ = io.WriteString(w, `{"deleted":1,"effect":`+effect+"}")
		}
	}))
	defer node.Close()
	for variable, want := range map[string]string{"": "keys deleted: 1\n", "1": ""} {
		cmd, errs := program(t, "kv delete -store s -prefix a", node.URL, confirmVariable+"="+variable)
		out, err := cmd.Output()
		require.Equal(t, want, string(out))
		require.Equal(t, variable == "", err == nil, errs)
		require.Equal(t, variable == "1", strings.Contains(errs.String(), "no terminal to ask"), errs)
		require.Contains(t, errs.String(), "effect: deletes keys")
		require.NotContains(t, errs.String(), "SECRET")
	}
}

func TestAnInterruptedBackupLeavesNoFile(t *testing.T) {
	t.Parallel()
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			_, _ = io.WriteString(w, "[]")
			return
		}
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}))
	t.Cleanup(slow.Close)
	dir := t.TempDir()
	files := func() []os.DirEntry {
		all, _ := os.ReadDir(dir)
		return all
	}

	for _, sig := range []os.Signal{syscall.SIGTERM, syscall.SIGHUP} {
		if signal.Ignored(sig) {
			continue // the tests run under nohup, which the command inherits
		}

		cmd, _ := program(t, "backup -out "+dir+"/full", slow.URL)
		require.NoError(t, cmd.Start())
		require.Eventually(t, func() bool { return len(files()) > 0 }, time.Minute, time.Millisecond)
		require.NoError(t, cmd.Process.Signal(sig))
		require.EqualError(t, cmd.Wait(), "signal: "+sig.String(), "a shell must see the signal")
		require.Empty(t, files())
	}
}

func TestABackupWithAClosedLogLeavesNoPartialFile(t *testing.T) {
	t.Parallel()
	truncated := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "[]") }))
	t.Cleanup(truncated.Close)

	dir := t.TempDir()
	cmd, _ := program(t, "backup -out "+dir+"/full", truncated.URL)
	cmd.Stderr = closedLog(t)
	require.Error(t, cmd.Run())

	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, files)
}
