package grpctransport_test

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/transport/grpctransport"
)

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
		listen %s http2;
		%s
	}
}`

// nginx runs nginx with one location, and returns its address.
func nginx(t *testing.T, program, location string) string {
	dir := t.TempDir()
	addr := freeport.Addr(t)
	config := filepath.Join(dir, "nginx.conf")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, nginxConfig, addr, location), 0o600))

	cmd := exec.CommandContext(t.Context(), program, "-p", dir, "-c", config, "-e", filepath.Join(dir, "error.log"))
	cmd.Stderr = t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test kills it

	require.Eventually(t, func() bool {
		conn, err := net.Dial("tcp", addr)
		return err == nil && conn.Close() == nil
	}, time.Minute, 10*time.Millisecond)
	return addr
}

// nginx takes all that a node sends through a tunnel for the body of one request, and limits that to 1 MiB by default.
func TestATunnelLastsBehindNginxWithTheSettingsOfTheManual(t *testing.T) {
	program := longtest.Program(t, "nginx", "/usr/sbin/nginx")
	page, err := os.ReadFile("../../docs/network.md")
	require.NoError(t, err)
	manual := string(regexp.MustCompile(`location [^}]*grpc_pass[^}]*}`).Find(page))
	require.NotEmpty(t, manual, "the manual has no settings for grpc_pass")

	for location, lasts := range map[string]bool{manual: true, strings.Replace(manual, "client_max_body_size 0;", "", 1): false} {
		h := serve(t)
		ln := h.listen(t)
		proxy := nginx(t, program, strings.Replace(location, "127.0.0.1:9090", h.addr, 1))

		client, err := grpctransport.Dialer(plaintext)(within(t), "tcp", proxy)
		require.NoError(t, err)
		server, err := ln.Accept()
		require.NoError(t, err)

		const size = 4 << 20
		sent := start(t, func() { _, _ = client.Write(make([]byte, size)) }) // the reader notices a failure
		_, err = io.CopyN(io.Discard, server, size)
		require.Equal(t, lasts, err == nil, "%v behind %s", err, location)

		client.Close()
		server.Close()
		sent()
	}
}
