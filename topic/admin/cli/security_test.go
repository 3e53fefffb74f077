//go:build integration

package cli

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/freeport"
)

// saveUTF16 writes ASCII text as Windows PowerShell does and returns the path.
func saveUTF16(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "file")
	text = strings.ReplaceAll(text, "\n", "\r\n")
	require.NoError(t, os.WriteFile(path, []byte("\xff\xfe"+strings.Join(strings.Split(text, ""), "\x00")+"\x00"), 0o600))
	return path
}

// selfSigned returns certificate and key files for nodes a and b on loopback.
func selfSigned(t *testing.T) (certFile, keyFile string) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{"a", "b"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotAfter: time.Now().Add(time.Hour)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	return saveUTF16(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}))),
		saveUTF16(t, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
}

func TestNodeSecurityFlags(t *testing.T) {
	secret := rand.Text()
	args := strings.Fields("-name a -tls-cert cert -tls-key key -tls-ca ca -http-hosts a.example,b.example -secret-file")
	secretFile := saveUTF16(t, secret+"\n")
	n, err := parseNode(append(args, secretFile), testConsole(nil, io.Discard, io.Discard))
	require.NoError(t, err)
	require.Equal(t, &stele.TLS{CertFile: "cert", KeyFile: "key", CAFile: "ca"}, n.Config.TLS)
	secrets, err := n.Config.LoadSecrets()
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte(secret)}, secrets.Members)
	next := rand.Text()
	require.NoError(t, os.WriteFile(secretFile, []byte(next), 0o600))
	secrets, err = n.Config.LoadSecrets()
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte(next), []byte(secret)}, secrets.Members)
	require.Equal(t, []string{"a.example", "b.example"}, n.Admin.Hosts)

	for _, flag := range []string{"-tls-cert", "-tls-key", "-tls-ca", "-http-cert", "-http-key"} {
		_, err := parseNode([]string{"-name", "a", flag, "file"}, testConsole(nil, io.Discard, io.Discard))
		require.ErrorContains(t, err, "must be given together", flag)
	}
}

// Not parallel: a forked child briefly holds the directory locks of other tests.
func TestSecuredProcess(t *testing.T) {
	cert, key := selfSigned(t)
	secret, token := rand.Text(), rand.Text()
	tokenFile := saveUTF16(t, token+"\n")
	p := &process{t: t, name: "a", http: freeport.Addr(t), dir: filepath.Join(t.TempDir(), "a")}
	p.join = []string{
		"-peers", fmt.Sprintf("a=%s@%s", freeport.Addr(t), p.http), "-log", "debug",
		"-tls-cert", cert, "-tls-key", key, "-tls-ca", cert, "-secret-file", saveUTF16(t, secret),
		"-http-cert", cert, "-http-key", key, "-api-token-file", tokenFile,
	}
	p.start()
	access := []string{"-http", p.http, "-http-ca", cert, "-api-token-file", tokenFile, "-topic", "t", "-timeout", "2m"}
	mustRun(t, "", append([]string{"create"}, access...)...)
	mustRun(t, "one\n", append([]string{"produce"}, access...)...)
	require.Equal(t, "one\n", mustRun(t, "", append([]string{"consume"}, access...)...))

	for want, args := range map[string][]string{
		"missing or wrong API token":      {"-http-ca", cert},
		"Authorization: Bearer":           {"-http-ca", cert, "-api-token-file", saveUTF16(t, secret)},
		"failed to verify certificate":    {"-https", "-api-token-file", tokenFile},
		"-api-token-file: cannot read it": {"-api-token-file", token},
		"want 16 to 1024":                 {"-api-token-file", saveUTF16(t, "\n")},
		"use -http-ca or -https":          {"-api-token-file", tokenFile},
		"path is empty":                   {"-api-token-file", ""},
	} {
		code, _, errs := runHere(t.Context(), nil, append([]string{"topics", "-http", p.http}, args...)...)
		require.NotZero(t, code)
		require.Contains(t, errs, want)
		require.NotContains(t, errs, token)
	}
	require.Zero(t, p.end(os.Interrupt))
	log, err := os.ReadFile(p.dir + ".log")
	require.NoError(t, err)
	require.NotContains(t, string(log), secret)
	require.NotContains(t, string(log), token)
}

func TestRecoveryFilesInUTF16(t *testing.T) {
	t.Parallel()
	l := startLone(t)
	l.stopNode(t)
	survey := saveUTF16(t, mustRun(t, "", "recover", "survey", "-dir", l.dir))
	_, _, errs := runHere(t.Context(), nil, "recover", "plan", survey)
	require.Contains(t, errs, "majority", "the survey is read, and shows a healthy cluster")
	_, _, errs = runHere(t.Context(), nil, "recover", "apply", "-plan", survey, "-dir", l.dir)
	require.Contains(t, errs, "is a survey, not a plan")
}
