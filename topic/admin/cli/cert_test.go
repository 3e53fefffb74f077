//go:build integration

package cli

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestCertMistakes(t *testing.T) {
	t.Parallel()
	certs := t.TempDir()
	require.Contains(t, mustRun(t, "", "cert", "init", "-dir", certs, "-members", "a"), "created")
	require.NotContains(t, mustRun(t, "", "cert", "init", "-dir", certs, "-members", "a"), "created")
	require.Contains(t, mustRun(t, "", "cert", "list", "-dir", filepath.Join(certs, "members", "a"), "-json"), `"names":["a","localhost"`)
	for args, want := range map[string]string{
		"add":                             "-members or -clients is missing",
		"add -members ../b":               "want 1 to",
		"add -members b -hosts host:8100": "without a scheme or port",
		"add -clients w -hosts host":      "need -members",
		"renew -valid 0s":                 "want 1m to",
	} {
		code, _, errs := runHere(t.Context(), nil, append(strings.Fields("cert "+args), "-dir", certs)...)
		require.Equal(t, cmdline.ExitUsage, code, args)
		require.Contains(t, errs, want)
	}
	for want, args := range map[string][]string{
		"give this node only":                 {"-cert-dir", certs},
		"-cert-dir's tls.crt: cannot read it": {"-cert-dir", t.TempDir()},
		"give one or the other":               {"-cert-dir", filepath.Join(certs, "members", "a"), "-tls-ca", "ca"},
	} {
		_, err := parseNode(append(args, "-name", "a"), testConsole(nil, io.Discard, io.Discard))
		require.ErrorContains(t, err, want)
	}
}

// Not parallel: a forked child briefly holds the directory locks of other tests.
func TestASecureClusterIsRenewedWhileItRuns(t *testing.T) {
	longtest.Skip(t)
	certs, addrs := t.TempDir(), freeport.Addrs(t, 7)
	mustRun(t, "", "cert", "init", "-dir", certs, "-members", "a,b,c", "-clients", "mailer", "-valid", "10m")
	peers, kafka := fmt.Sprintf("a=%s@%s,b=%s@%s,c=%s@%s", addrs[0], addrs[1], addrs[2], addrs[3], addrs[4], addrs[5]), addrs[6]
	for _, name := range []string{"a", "b", "c"} {
		p := &process{t: t, name: name, peers: peers, dir: filepath.Join(t.TempDir(), name), flags: []string{"-cert-dir", filepath.Join(certs, "members", name)}}
		if name == "a" {
			p.flags = append(p.flags, "-kafka", kafka)
		}
		p.start()
	}
	operator := func(args ...string) (int, string) {
		code, out, errs := runHere(t.Context(), nil, append(args, "-http", addrs[1], "-cert-dir", filepath.Join(certs, "operator"), "-timeout", "1m")...)
		return code, out + errs
	}
	until := func(want int, text string, args ...string) {
		var code int
		var out string
		for range 180 {
			if code, out = operator(args...); code == want && strings.Contains(out, text) {
				return
			}
			time.Sleep(500 * time.Millisecond)
		}
		require.Failf(t, "no such result", "%v: want %d and %q, got %d: %s", args, want, text, code, out)
	}
	until(cmdline.ExitOK, "", "create", "-topic", "t")
	until(cmdline.ExitWarning, "certificate_expiring", "health")

	in := func(path string) string { return filepath.Join(certs, filepath.FromSlash(path)) }
	worker, err := stele.Connect(t.Context(), stele.ClientConfig{
		Cluster: "example", Name: "mailer", Addrs: []string{addrs[0]},
		TLS: &stele.TLS{CertFile: in("clients/mailer/tls.crt"), KeyFile: in("clients/mailer/tls.key"), CAFile: in("clients/mailer/ca.crt")},
	})
	require.NoError(t, err)
	defer worker.Abort()
	producer, err := worker.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	_, err = producer.Produce(t.Context(), "t", stele.Record{Value: []byte("one")})
	require.NoError(t, err)

	read := func(path string) string {
		text, err := os.ReadFile(in(path))
		require.NoError(t, err)
		return strings.TrimSpace(string(text))
	}
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AppendCertsFromPEM([]byte(read("operator/ca.crt")))
	metrics := func(token string) (int, string) {
		request, err := http.NewRequest("GET", "https://"+addrs[1]+"/metrics", nil)
		require.NoError(t, err)
		request.Header.Set("Authorization", "Bearer "+token)
		response, err := (&http.Transport{TLSClientConfig: trust, DisableKeepAlives: true}).RoundTrip(request)
		require.NoError(t, err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.StatusCode, string(text)
	}
	oldToken := read("operator/token")
	mustRun(t, "", "cert", "renew", "-dir", certs, "-token")
	until(cmdline.ExitOK, "", "health")
	status, _ := metrics(oldToken)
	require.Equal(t, http.StatusUnauthorized, status)
	_, text := metrics(read("operator/token"))
	for _, role := range []string{"node", "authority", "client_authority", "api"} {
		require.Contains(t, text, `stele_certificate_expiry_timestamp_seconds{certificate="`+role+`"`)
	}
	for _, addr := range []string{addrs[1], kafka} {
		conn, err := tls.Dial("tcp", addr, trust)
		require.NoError(t, err)
		require.Greater(t, time.Until(conn.ConnectionState().PeerCertificates[0].NotAfter), 300*24*time.Hour)
		require.NoError(t, conn.Close())
	}

	require.NoError(t, os.WriteFile(in("members/a/token"), []byte("short"), 0o600))
	until(cmdline.ExitWarning, "-cert-dir's token", "health")
	mustRun(t, "", "cert", "renew", "-dir", certs)
	until(cmdline.ExitOK, "", "health")
	until(cmdline.ExitOK, "one", "consume", "-topic", "t")
}
