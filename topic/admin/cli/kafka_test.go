//go:build integration

package cli

import (
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestKafkaFlags(t *testing.T) {
	_, err := parseNode(strings.Fields("-name a -kafka-advertise a:9092"), testConsole(nil, io.Discard, io.Discard))
	require.ErrorContains(t, err, "-kafka-advertise needs -kafka")
}

// Not parallel: a forked child briefly holds the directory locks of other tests.
func TestKafkaProcess(t *testing.T) {
	program := longtest.Program(t, "kcat")
	token, addr := rand.Text(), freeport.Addr(t)
	tokenFile := saveUTF16(t, token)
	p := &process{t: t, name: "a", http: freeport.Addr(t), dir: filepath.Join(t.TempDir(), "a")}
	p.join = []string{"-peers", fmt.Sprintf("a=%s@%s", freeport.Addr(t), p.http), "-kafka", addr, "-api-token-file", tokenFile}
	p.start()
	access := []string{"-http", p.http, "-api-token-file", tokenFile, "-topic", "t", "-timeout", "2m"}
	mustRun(t, "", append([]string{"create"}, access...)...)
	kcat := func(password string, args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), program, append([]string{
			"-F", os.DevNull, "-b", addr, "-t", "t", "-m", "60", "-X", "security.protocol=SASL_PLAINTEXT",
			"-X", "sasl.mechanism=PLAIN", "-X", "sasl.username=any", "-X", "sasl.password=" + password,
		}, args...)...)
		cmd.Stdin = strings.NewReader("hello\n")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	out, err := kcat(token, "-P")
	require.NoError(t, err, out)
	out, err = kcat("wrong", "-P")
	require.Error(t, err)
	require.Contains(t, out, "invalid user name or password")
	require.Equal(t, "hello\n", mustRun(t, "", append([]string{"consume"}, access...)...))
	require.Zero(t, p.end(os.Interrupt))
}
