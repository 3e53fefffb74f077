//go:build unix

package statuspage

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// TestBrowser runs testdata/driver.html in headless Chromium.
func TestBrowser(t *testing.T) {
	chromium := longtest.Program(t, "chromium", "chromium-browser", "google-chrome")
	c, fillTables := startWithSpare(t)
	_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 30})
	require.NoError(t, err)

	var down atomic.Bool
	steps, page, mux := make(chan string, 16), Handler(c.Node(0)), http.NewServeMux()
	mux.Handle("/", http.FileServer(http.Dir("testdata")))
	mux.HandleFunc("/step", func(_ http.ResponseWriter, r *http.Request) {
		name, _ := io.ReadAll(r.Body)
		steps <- string(name)
	})
	mux.HandleFunc("/admin/stele", func(w http.ResponseWriter, r *http.Request) {
		if down.Load() {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		page.ServeHTTP(w, r)
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)

	exited := browse(t, chromium, server.URL+"/driver.html")
	expect := func(names ...string) {
		for _, name := range names {
			select {
			case got := <-steps:
				require.Equal(t, name, got)
			case <-exited:
				t.Fatalf("the browser did not reach step %q", name)
			}
		}
	}
	expect("styled", "paged", "escaped", "filtered")
	c.Kill(2)
	expect("degraded", "charted")
	c.Restart(2)
	fillTables()
	expect("moving", "quarantined", "fitted")
	down.Store(true)
	expect("stale")
}

// browse opens url until the test ends. The channel is closed when the browser exits.
func browse(t *testing.T, chromium, url string) <-chan struct{} {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, chromium, "--headless", "--disable-gpu", "--disable-quic", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--enable-logging=stderr", "--user-data-dir="+t.TempDir(), url)
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox") // Chromium refuses to start as root otherwise
	}
	var log strings.Builder
	cmd.Stderr, cmd.WaitDelay, cmd.SysProcAttr = &log, 5*time.Second, &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	require.NoError(t, cmd.Start())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // it is killed
	}()
	t.Cleanup(func() {
		<-exited
		if t.Failed() {
			t.Log(log.String())
		}
	})
	return exited
}
