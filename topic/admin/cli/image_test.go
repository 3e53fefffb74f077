//go:build integration

package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
)

// buildImage runs the Dockerfile's build step in dir, and returns the directory that the image copies from.
// Go only prints its commands, because it would take minutes to compile Stele again as a dependency.
func buildImage(t *testing.T, dir string, args ...string) (out, log string, err error) {
	out = t.TempDir()
	step := fromExample(t, "Dockerfile", `\nARG .*\n(?:#.*\n|\n)*RUN ((?:.*\\\n)*.*)`)
	sh := exec.CommandContext(t.Context(), "sh", "-c", strings.NewReplacer("\\\n", "", "/out/", out+"/").Replace(step))
	sh.Dir = dir
	sh.Env = append(os.Environ(), "GOWORK=", "GOFLAGS=-n -buildvcs=false", "PACKAGES="+fromExample(t, "Dockerfile", `ARG PACKAGES="(.*)"`), "BUCKETS=false")
	sh.Env = append(sh.Env, args...)
	text, err := sh.CombinedOutput()
	return out, string(text), err
}

func TestTheImageOfYourOwnProgramHasTheCommandAndTheLicenses(t *testing.T) {
	longtest.Skip(t)
	platform.NeedLinux(t, "the options of find and install")
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	sums, err := os.ReadFile(filepath.Join(root, "go.sum"))
	require.NoError(t, err)

	// The program needs few of the command's modules, so its go.mod does not list the others.
	dir := t.TempDir()
	for name, text := range map[string]string{
		"main.go": "package main\n\nimport _ \"github.com/stelelog/stele/storage\"\n\nfunc main() {}\n",
		"go.mod":  "module example.com/shop\n\ngo 1.26.0\n\nrequire github.com/stelelog/stele v0.0.0\n\nreplace github.com/stelelog/stele => " + root + "\n",
		"go.sum":  string(sums),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}

	out, log, err := buildImage(t, dir, "PACKAGES=.")
	require.NoError(t, err, log)
	for _, program := range []string{"shop", "stele"} {
		require.True(t, strings.Contains(log, " "+filepath.Join(out, "bin", program)+"\n"), "%s is not built", program)
	}
	for _, file := range []string{
		"licenses/go/LICENSE",
		"licenses/github.com/stelelog/stele/LICENSE",
		"licenses/go.etcd.io/raft/v3/LICENSE",
		"licenses/github.com/prometheus/client_golang/NOTICE",
		"licenses/github.com/klauspost/compress/s2/LICENSE",
	} {
		require.FileExists(t, filepath.Join(out, file))
	}

	_, log, err = buildImage(t, dir, "PACKAGES=.", "BUCKETS=true")
	require.Error(t, err, "it must not add the newest cloudstore, and with it another release")
	require.Contains(t, log, "cloudstore: not a known dependency")
}
