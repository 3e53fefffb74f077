package httptransport_test

import (
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// nginxUpgrade holds the directives that the manual gives.
const nginxUpgrade = `
	proxy_http_version 1.1;
	proxy_set_header Upgrade $http_upgrade;
	proxy_set_header Connection upgrade;`

const nginxConfig = `
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
	access_log off;
	client_body_temp_path tmp;
	proxy_temp_path tmp;
	fastcgi_temp_path tmp;
	uwsgi_temp_path tmp;
	scgi_temp_path tmp;
	server {
		listen %s;
		location / {
			proxy_pass %s;
			%s
		}
	}
}`

// nginx returns a site's proxy that runs nginx with some directives.
func nginx(t *testing.T, directives string) func(testing.TB, *httptest.Server) string {
	program := longtest.Program(t, "nginx", "/usr/sbin/nginx")

	return func(t testing.TB, backend *httptest.Server) string {
		dir := t.TempDir()
		addr := freeport.Addr(t)
		config := filepath.Join(dir, "nginx.conf")
		require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, nginxConfig, addr, backend.URL, directives), 0o600))

		cmd := exec.CommandContext(t.Context(), program, "-p", dir, "-c", config, "-e", filepath.Join(dir, "error.log"))
		cmd.Stderr = t.Output()
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test kills it

		require.Eventually(t, func() bool {
			conn, err := net.Dial("tcp", addr)
			return err == nil && conn.Close() == nil
		}, patience, 10*time.Millisecond)
		return "http://" + addr
	}
}

func TestBehindNginx(t *testing.T) {
	for name, https := range map[string]bool{"to HTTP": false, "to HTTPS": true} {
		t.Run(name, func(t *testing.T) {
			s := site{https: https, prefix: "/shop", proxy: nginx(t, nginxUpgrade)}
			requireReplication(t, s.cluster(t, 3, false))
		})
	}
}

func TestNginxWithoutTheDirectivesGivesAnErrorThatSaysSo(t *testing.T) {
	h := site{proxy: nginx(t, "")}.start(t, "127.0.0.1:0")
	h.echo(t)

	_, err := connect(t, h.addr, secret)
	require.ErrorContains(t, err, "a proxy must forward this path as it does WebSockets")
}
