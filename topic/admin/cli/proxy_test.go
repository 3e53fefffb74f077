//go:build integration

package cli

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/archive"
)

// A proxy stands before handlers as nginx does: it takes them in turn, reads a body before it
// forwards it, and refuses one over its limit.
type proxy struct {
	addr string

	mu       sync.Mutex
	limit    int
	fail     func(r *http.Request, n int) bool // whether the nth request gets 502 after it was forwarded
	requests int                               // that were forwarded
	refused  int
}

func startProxy(t *testing.T, urls ...string) *proxy {
	p, transport := &proxy{limit: 1 << 20}, &http.Transport{DisableKeepAlives: true}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.mu.Lock()
		defer p.mu.Unlock()
		var body []byte
		if r.ContentLength <= int64(p.limit) {
			body, _ = io.ReadAll(io.LimitReader(r.Body, int64(p.limit)+1))
		}
		if r.ContentLength > int64(p.limit) || len(body) > p.limit {
			p.refused++
			http.Error(w, "<html>413 Request Entity Too Large</html>", http.StatusRequestEntityTooLarge)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.Header.Del("Expect")
		target, _ := url.Parse(urls[p.requests%len(urls)])
		forward := httputil.NewSingleHostReverseProxy(target)
		forward.Transport = transport
		p.requests++
		if p.fail != nil && p.fail(r, p.requests) {
			forward.ServeHTTP(httptest.NewRecorder(), r)
			http.Error(w, "<html>502 Bad Gateway</html>", http.StatusBadGateway)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(s.Close)
	p.addr = s.Listener.Addr().String()
	return p
}

// set changes how the proxy behaves, and returns how many bodies it has refused since the last call.
func (p *proxy) set(limit int, fail func(*http.Request, int) bool) (refused int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	refused = p.refused
	p.limit, p.fail, p.requests, p.refused = limit, fail, 0, 0
	return refused
}

// noise returns a line that does not compress.
func noise(size int) string {
	b := make([]byte, size/2)
	rand.Read(b)
	return hex.EncodeToString(b) + "\n"
}

func TestBadGatewayEndsOnlyAChangeThatWasSent(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	l := startLone(t)
	p := startProxy(t, l.url)
	mustRun(t, "", "create", "-topic", "t", "-partitions", "1", "-http", l.url)
	mustRun(t, "a\n", "produce", "-topic", "t", "-http", l.url)
	for _, command := range []string{"topics", "consume -topic t", "records -topic t", "health", "status", "put -topic t -key k -value v"} {
		p.set(1<<20, func(_ *http.Request, n int) bool { return n == 1 || n <= 4 && command != "status" }) // which reports a node that is down
		mustRun(t, "", append(strings.Fields(command), "-http", p.addr)...)
	}

	p.set(1<<20, func(r *http.Request, _ int) bool { return r.Method == http.MethodPost })
	code, _, errs := runHere(t.Context(), nil, "put", "-topic", "t", "-key", "k", "-value", "w", "-json", "-http", p.addr+","+p.addr)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, `"outcome":"unknown"`)
	require.Equal(t, "a\nv\nw\n", mustRun(t, "", "consume", "-topic", "t", "-http", l.url), "it was sent once")
}

func TestProduceKeepsToABodyLimit(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	l := startLone(t)
	p := startProxy(t, l.url)
	mustRun(t, "", "create", "-topic", "t", "-partitions", "1", "-http", l.url)
	large, small := noise(1000_000)+strings.Repeat(noise(1000), 200), strings.Repeat(noise(1000), 300)
	mustRun(t, large, "produce", "-topic", "t", "-http", p.addr)
	require.Zero(t, p.set(50_000, nil), "1 MiB is the usual limit")
	mustRun(t, small, "produce", "-topic", "t", "-http", p.addr)

	code, _, errs := runHere(t.Context(), strings.NewReader("a\n"+noise(60_000)+"b\n"), "produce", "-topic", "t", "-json", "-http", p.addr)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Regexp(t, `line 2 refused.*client_max_body_size.*"outcome":"refused","code":"too_large"`, errs)
	require.True(t, large+small+"a\n" == mustRun(t, "", "consume", "-topic", "t", "-http", l.url), "each line once, in order")
}

func TestRestoreKeepsToABodyLimit(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	l := startLone(t)
	l.waitVersion(t)
	handler, err := admin.New(l.node, admin.Config{Insecure: true})
	require.NoError(t, err)
	other := httptest.NewServer(handler) // knows as little of the first as another node does
	defer other.Close()
	defer handler.Close(t.Context())
	p, file, store, lines := startProxy(t, l.url, other.URL), filepath.Join(t.TempDir(), "full"), t.TempDir(), ""
	for range 50 {
		lines += noise(60_000)
	}
	mustRun(t, "", "create", "-topic", "t", "-partitions", "1", "-http", l.url)
	mustRun(t, lines, "produce", "-topic", "t", "-http", l.url)
	mustRun(t, "", "backup", "-out", file, "-http", p.addr)
	archiver, err := archive.Start(t.Context(), l.node, archive.Dir(store), archive.Config{})
	require.NoError(t, err)
	defer archiver.Close()
	mustRun(t, "", "archive", "sync", "-http", l.url)

	for name, args := range map[string][]string{"file": {"restore"}, "archive": {"archive", "restore", "-store", store}} {
		args = append(args, "-rename", "t="+name, "-http", p.addr)
		if name == "file" {
			args = append(args, file)
		}
		p.set(600_000, func(r *http.Request, n int) bool { return n%5 == 0 })
		require.Contains(t, mustRun(t, "", args...), "restored 1 topic")
		require.True(t, lines == mustRun(t, "", "consume", "-topic", name, "-http", l.url), name)
	}

	p.set(1<<20, nil)
	code, _, errs := runHere(t.Context(), nil, "restore", "-json", "-http", p.addr, file)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, `"code":"topic_exists"`)
	p.set(100, nil)
	code, _, errs = runHere(t.Context(), nil, "restore", "-json", "-rename", "t=u", "-http", p.addr, file)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, `"outcome":"refused","code":"too_large"`)
}

// The kernel accepts connections for a frozen process, and takes what is sent.
func TestChangeGoesToANodeThatResponds(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	l := startLone(t)
	l.waitVersion(t)
	mustRun(t, "", "create", "-topic", "t", "-partitions", "1", "-http", l.url)
	q, err := l.node.CreateQueue(t.Context(), "t", "q", stele.QueueConfig{})
	require.NoError(t, err)
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer frozen.Close()

	code, _, errs := runHere(t.Context(), nil, "queue", "pause", "-topic", "t", "-name", "q", "-json", "-timeout", "100ms", "-http", frozen.Addr().String())
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, `"outcome":"retry"`, "nothing was sent")

	both := fmt.Sprint(frozen.Addr(), ",", l.url)
	mustRun(t, "", "queue", "pause", "-topic", "t", "-name", "q", "-timeout", "2s", "-http", both)
	status, err := q.Status(t.Context())
	require.NoError(t, err)
	require.True(t, status.Paused)
	mustRun(t, "a\n", "produce", "-topic", "t", "-timeout", "6s", "-http", both)
	require.Contains(t, mustRun(t, "", "queues", "-timeout", "2s", "-http", both), "paused")
}
