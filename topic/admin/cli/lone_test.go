//go:build integration

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/admin"
)

// lone is a cluster of one node in this process, with its HTTP API.
type lone struct {
	node     *stele.Node
	handler  *admin.Handler
	server   *http.Server
	dir, url string
}

func startLone(t *testing.T, configure ...func(*stele.Config)) *lone {
	t.Helper()
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		return l
	}
	peers, web := listen(), listen()
	l := &lone{dir: filepath.Join(t.TempDir(), "data"), url: "http://" + web.Addr().String()}
	cfg := stele.Config{
		Cluster: "example", Name: "a", Dir: l.dir, Listener: peers, InitialMembers: []stele.Peer{{Name: "a", Addr: peers.Addr().String()}},
		JournalBytes: 64 << 10, Tick: 10 * time.Millisecond,
	}
	for _, change := range configure {
		change(&cfg)
	}
	node, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	l.node = node
	l.handler, err = admin.New(node, admin.Config{Insecure: true})
	require.NoError(t, err)
	l.server = &http.Server{Handler: l.handler}
	go l.server.Serve(web)
	t.Cleanup(func() { l.stopNode(t) })
	require.NoError(t, node.WaitReady(t.Context()))
	return l
}

// stopNode ends the node, as SIGTERM would.
func (l *lone) stopNode(t *testing.T) {
	require.NoError(t, errors.Join(l.handler.Close(context.Background()), l.node.Close(context.Background()), l.server.Close()))
}

// waitVersion waits until the cluster may use all that this build knows.
func (l *lone) waitVersion(t *testing.T) {
	t.Helper()
	require.Eventually(t, func() bool {
		_, text := l.do(t, "GET", "/members", "")
		return strings.Contains(text, fmt.Sprintf(`"version":%d`, metastore.NewestVersion))
	}, 10*time.Second, 20*time.Millisecond, "the cluster's version is raised")
}

// do makes a request and returns status and body.
func (l *lone) do(t *testing.T, method, path, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, l.url+path, strings.NewReader(body))
	require.NoError(t, err)
	req.Close = true
	answer, err := (&http.Client{Transport: &http.Transport{}}).Do(req)
	require.NoError(t, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	return answer.StatusCode, string(text)
}
