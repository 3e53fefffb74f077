//go:build integration && linux

package containers

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The images that .ci/images builds.
const (
	ordersImage   = "stele-test-orders"
	releaseImage  = "stele-test-release"  // the same program, of the last release
	upgradedImage = "stele-test-upgraded" // the last release's program, with this library
	hangingImage  = "stele-test-hanging"  // a user's build of it, whose setup never returns
	defaultImage  = "stele-test-default"
	bucketsImage  = "stele-test-buckets"
	systemdImage  = "stele-test-systemd"
)

// patience limits a wait for which the manual promises no time.
const patience = 3 * time.Minute

var founders = []string{"a", "b", "c"}

func needDocker(t *testing.T) {
	t.Helper()
	if os.Getenv("STELE_CONTAINERS") != "1" {
		t.Skip("needs Docker: run .ci/run containers")
	}
}

var clusters atomic.Int32

// reserve returns a name and a loopback address that no other test uses.
func reserve() (name, host string) {
	n := clusters.Add(1)
	return fmt.Sprintf("steletest%dx%d", os.Getpid(), n), fmt.Sprintf("127.77.%d.%d", os.Getpid()%256, n)
}

// shipped returns the text of one of the repository's files.
func shipped(t *testing.T, name string) string {
	text, err := os.ReadFile(filepath.Join("../../..", name))
	require.NoError(t, err)
	return string(text)
}

// try runs a command, and returns its standard output. The error includes its standard error.
func try(command ...string) (string, error) {
	// Not the test's context, which has ended when the cleanup runs.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()

	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s%s", strings.Join(command, " "), err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func docker(t *testing.T, args ...string) string {
	t.Helper()
	out, err := try(append([]string{"docker"}, args...)...)
	require.NoError(t, err)
	return out
}

func inspect(t *testing.T, object, template string) string {
	t.Helper()
	return docker(t, "inspect", "--format", template, object)
}

// eventually repeats a check until it returns nil.
func eventually(t *testing.T, what string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for err := check(); err != nil; err = check() {
		require.True(t, time.Now().Before(deadline), "waiting until %s: %v", what, err)
		time.Sleep(250 * time.Millisecond)
	}
}

// waitFor waits until a template of "docker inspect" has a value.
func waitFor(t *testing.T, container, template, want string) {
	t.Helper()
	eventually(t, template+" is "+want, func() error {
		if got := inspect(t, container, template); got != want {
			return fmt.Errorf("it is %s in %s", got, container)
		}
		return nil
	})
}

// cleanUp runs a command when the test ends.
func cleanUp(t *testing.T, command ...string) {
	t.Cleanup(func() {
		_, err := try(command...)
		assert.NoError(t, err)
	})
}

// logWithoutAudit prints the nodes' logs, without the two entries for each of the ledger's records.
func logWithoutAudit(t *testing.T, logs string) {
	t.Log(regexp.MustCompile(`(?m)^.* admin  request (started|ended) .*\n?`).ReplaceAllString(logs, ""))
}
