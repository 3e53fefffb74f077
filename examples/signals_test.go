//go:build unix

package examples

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/child"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func build(t *testing.T, source string) (program string) {
	program = filepath.Join(t.TempDir(), "program")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", program, source).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}

// A process is a running example. It is killed when the test ends.
type process struct {
	*child.Process
	t      *testing.T
	stdout string // a path
}

// start runs a program with dir as its working and temporary directory.
func start(t *testing.T, dir, program string, args ...string) *process {
	stdout, err := os.Create(filepath.Join(t.TempDir(), "stdout"))
	require.NoError(t, err)
	defer stdout.Close()

	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "TMPDIR="+dir, "STELE_SECRET=the-members-secret")
	cmd.Stdout = stdout
	return &process{child.StartIn(t, cmd, stdout.Name()+".errors"), t, stdout.Name()}
}

func (p *process) output() string {
	text, _ := os.ReadFile(p.stdout) // an error shows as missing output
	return string(text)
}

func (p *process) awaitMoreWrites() {
	before := strings.Count(p.output(), "wrote")
	require.Eventually(p.t, func() bool { return strings.Count(p.output(), "wrote") > before+100 }, time.Minute, 20*time.Millisecond)
}

// This is the README's cluster, with free ports and no pause between writes.
func TestReplicatedStopsWithoutAFailedWrite(t *testing.T) {
	longtest.Skip(t)
	source, err := os.ReadFile("replicated/main.go")
	require.NoError(t, err)
	changes := []string{"time.After(time.Second)", "time.After(0)"}
	for i, addr := range freeport.Addrs(t, 3) {
		changes = append(changes, fmt.Sprint("127.0.0.1:", 7941+i), addr)
	}

	dir := t.TempDir()
	file := filepath.Join(dir, "main.go")
	require.NoError(t, os.WriteFile(file, []byte(strings.NewReplacer(changes...).Replace(string(source))), 0o600))
	program := build(t, file)

	stop := func(all ...*process) {
		for _, p := range all {
			p.awaitMoreWrites()
		}
		for _, p := range all {
			require.NoError(t, p.Signal(syscall.SIGTERM))
		}
		for _, p := range all {
			require.Zero(t, p.Wait())
			require.NotContains(t, p.output(), "no acknowledgement")
		}
	}

	nodes := []*process{start(t, dir, program, "a"), start(t, dir, program, "b"), start(t, dir, program, "c")}
	for i, p := range nodes {
		stop(p)
		nodes[(i+1)%3].awaitMoreWrites()
		nodes[i] = start(t, dir, program, "abc"[i:i+1])
	}
	stop(nodes...)
}

func TestDemonstrationsCleanUpOnSIGTERM(t *testing.T) {
	longtest.Skip(t)
	for _, name := range []string{"bench", "httptransport", "kvstore", "lifecycle", "pipeline", "quickstart", "workqueue"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			p := start(t, dir, build(t, "./"+name))
			require.Eventually(t, func() bool {
				topics, _ := filepath.Glob(dir + "/*/*/topics/*") // the pattern is valid
				return len(topics) > 0
			}, time.Minute, 5*time.Millisecond)

			_ = p.Signal(syscall.SIGTERM)              // it may have finished
			require.Contains(t, []int{0, 1}, p.Wait()) // it fails if it could not finish its checks
			left, err := os.ReadDir(dir)
			require.NoError(t, err)
			require.Empty(t, left)
		})
	}
}
