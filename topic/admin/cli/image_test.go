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
	log, err = runImageStep(t, dir, strings.NewReplacer("\\\n", "", "/out/", out+"/").Replace(step), args...)
	return out, log, err
}

// runImageStep runs a command with the variables of the Dockerfile's first stage, and then those in env.
func runImageStep(t *testing.T, dir, step string, env ...string) (log string, _ error) {
	sh := exec.CommandContext(t.Context(), "sh", "-c", step)
	sh.Dir = dir
	sh.Env = append(os.Environ(),
		"GOWORK=",
		"GOFLAGS=-n -buildvcs=false",
		"GOTOOLCHAIN=local", // as in Go's images
		fromExample(t, "Dockerfile", `\nENV (.*)`),
		"PACKAGES="+fromExample(t, "Dockerfile", `ARG PACKAGES="(.*)"`),
		"BUCKETS=false",
	)
	sh.Env = append(sh.Env, env...)
	text, err := sh.CombinedOutput()
	return string(text), err
}

// moduleWith returns a directory with the files that the Dockerfile copies first.
func moduleWith(t *testing.T, goMod string) string {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/shop\n\n"+goMod), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.sum"), nil, 0o600))
	return dir
}

func TestTheImageOfAModuleWithAReplacementGetsPastItsDownloads(t *testing.T) {
	platform.NeedUnix(t, "sh")
	dir := moduleWith(t, "go 1.26.0\n\nrequire example.com/lib v0.0.0\n\nreplace example.com/lib => ./lib\n")

	log, err := runImageStep(t, dir, fromExample(t, "Dockerfile", `RUN (go mod download.*)`), "GOFLAGS=", "GOPROXY=off")
	require.NoError(t, err, log)
}

func TestTheImageOfAModuleThatNeedsANewerGoAsksForThatGo(t *testing.T) {
	platform.NeedUnix(t, "sh")
	dir := moduleWith(t, "go 1.99\n")

	_, log, err := buildImage(t, dir, "PACKAGES=.", "GOPROXY=off")
	require.Error(t, err, "there is no such release")
	require.Contains(t, log, "downloading go1.99.0")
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
