package main

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/stelelog/stele"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// An instance is one call of run, and collects its log.
type instance struct {
	url  string
	stop func() error // returns the result of run

	mu  sync.Mutex
	log strings.Builder
}

func (in *instance) Write(p []byte) (int, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.log.Write(p)
}

// awaitLog waits for a match of pattern in the log, and returns it with its submatches.
func (in *instance) awaitLog(t *testing.T, pattern string) (match []string) {
	t.Helper()
	re := regexp.MustCompile(pattern)
	require.Eventually(t, func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		match = re.FindStringSubmatch(in.log.String())
		return match != nil
	}, time.Minute, 5*time.Millisecond, "the log lacks %s", pattern)
	return match
}

func start(t *testing.T, o options) *instance {
	o.name = "Teas"
	o.addr = "127.0.0.1:0"
	o.node.Dir = t.TempDir()
	o.node.DiskReserve = -1
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	in := new(instance)
	in.stop = sync.OnceValue(func() error {
		cancel()
		return <-result
	})
	go func() {
		result <- run(ctx, o, slog.New(slog.NewTextHandler(in, nil)))
	}()
	t.Cleanup(func() { require.NoError(t, in.stop()) })
	in.url = "http://" + in.awaitLog(t, `msg=serving addr=(\S+)`)[1]
	return in
}

// status returns the status of a response, or 0 if there is none.
func status(response *http.Response, err error) int {
	if err != nil {
		return 0
	}
	response.Body.Close()
	return response.StatusCode
}

var form = url.Values{"email": {"ann@example.com"}}

func TestRun(t *testing.T) {
	in := start(t, options{token: "the-operators-token"})
	require.Eventually(t, func() bool {
		return status(http.PostForm(in.url+"/signups", form)) == http.StatusAccepted
	}, time.Minute, 10*time.Millisecond)
	in.awaitLog(t, `msg=mail to=ann@example.com text="Welcome to Teas"`)
	in.awaitLog(t, `node=node-1`) // the node writes to the program's logger
	require.Equal(t, http.StatusOK, status(http.Get(in.url+"/admin/ready")))
	require.NoError(t, in.stop())
}

func TestRunServesWhileAPeerIsAbsent(t *testing.T) {
	var o options
	var listeners []net.Listener
	for _, name := range []string{"a", "b"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		require.NoError(t, o.addPeer(name+"="+l.Addr().String()))
		listeners = append(listeners, l)
	}
	o.node = stele.Config{Name: "a", Listener: listeners[0], InitialMembers: o.node.InitialMembers}
	in := start(t, o)
	require.Equal(t, http.StatusOK, status(http.Get(in.url)))
	require.Equal(t, http.StatusServiceUnavailable, status(http.PostForm(in.url+"/signups", form)))
	require.NoError(t, in.stop())
}
