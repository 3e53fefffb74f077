//go:build integration

package cli

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/fakedns"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

// These commands have short timeouts of their own.
func TestStatusAndMembersOutlastASlowLookup(t *testing.T) {
	longtest.Skip(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "{}") }))
	defer server.Close()
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())

	system := net.DefaultResolver
	defer func() { net.DefaultResolver = system }()
	net.DefaultResolver = fakedns.Resolver(func() time.Duration { return 11 * time.Second })
	connect := func() *client.Client {
		c := client.New([]string{"a.test.:" + port}, 30*time.Second, client.Credentials{})
		t.Cleanup(c.Close)
		return c
	}

	members := make(chan error)
	go func() {
		_, err := fetchMembers(connect(), t.Context())
		members <- err
	}()
	v := view{client: connect(), nodes: map[string]*nodeView{}}
	status := v.ask(t.Context())

	require.NoError(t, <-members)
	require.NoError(t, status)
}
