//go:build integration && unix

package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/child"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

const (
	patience = 3 * time.Minute
	writers  = 4
)

// A deployment runs the program as processes. Each name keeps its address and its directory.
type deployment struct {
	t       *testing.T
	program string
	dir     string
	nodes   map[string]client
	running map[string]*child.Process
}

func newDeployment(t *testing.T, names ...string) *deployment {
	d := &deployment{
		t:       t,
		program: filepath.Join(t.TempDir(), "eventstream"),
		dir:     t.TempDir(),
		nodes:   map[string]client{},
		running: map[string]*child.Process{},
	}
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", d.program, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)

	via := &http.Transport{MaxIdleConnsPerHost: 2 * writers}
	t.Cleanup(via.CloseIdleConnections)
	for _, name := range names {
		d.nodes[name] = client{via, freeport.Addr(t)}
	}
	return d
}

func (d *deployment) start(name string, args ...string) {
	cmd := exec.Command(d.program, append([]string{"-name", name, "-addr", d.nodes[name].addr}, args...)...)
	cmd.Dir = d.dir
	cmd.Env = append(os.Environ(), "STELE_SECRET=the-members-secret", "STELE_TOKEN="+token)
	d.running[name] = child.StartIn(d.t, cmd, filepath.Join(d.dir, name+".log"))
}

// eventually repeats a call until it succeeds.
func (d *deployment) eventually(call func(ctx context.Context) error) {
	d.t.Helper()
	require.EventuallyWithT(d.t, func(c *assert.CollectT) { assert.NoError(c, call(d.t.Context())) }, patience, 200*time.Millisecond)
}

// await returns the exit status of a process that is about to end.
func (d *deployment) await(name string) int {
	d.t.Helper()
	status, err := d.running[name].WaitFor(patience)
	require.NoError(d.t, err)
	return status
}

func (d *deployment) signal(name string, signal os.Signal) int {
	d.t.Helper()
	require.NoError(d.t, d.running[name].Signal(signal))
	return d.await(name)
}

// A load is clients that try one node after another, as behind a load balancer.
type load struct {
	t        *testing.T
	nodes    []client
	stopped  atomic.Bool
	acked    [writers]atomic.Int64 // each writer appends the events 0, 1, 2 and so on, of its own kind
	streamed [writers]atomic.Int64
	writing  sync.WaitGroup
}

func startLoad(d *deployment) *load {
	l := &load{t: d.t}
	for _, node := range d.nodes {
		l.nodes = append(l.nodes, node)
	}

	var following sync.WaitGroup
	following.Go(l.follow)
	for w := range writers {
		l.writing.Go(func() { l.write(w) })
	}
	d.t.Cleanup(following.Wait)
	d.t.Cleanup(l.writing.Wait)
	return l
}

// anywhere repeats a call on one node after another. It returns false if the test has ended.
func (l *load) anywhere(first int, call func(context.Context, client) error) bool {
	for i := first; l.t.Context().Err() == nil; i++ {
		ctx, cancel := context.WithTimeout(l.t.Context(), 5*time.Second)
		err := call(ctx, l.nodes[i%len(l.nodes)])
		cancel()
		if err == nil {
			return true
		}
		time.Sleep(10 * time.Millisecond)
	}
	return false
}

// write appends events, and checks that another node counts exactly those.
func (l *load) write(w int) {
	kind := fmt.Sprint(w)
	for i := 0; !l.stopped.Load(); i++ {
		appendEvent := func(ctx context.Context, c client) error { return c.append(ctx, kind, fmt.Sprint(w, "/", i)) }
		var count int
		getCount := func(ctx context.Context, c client) (err error) {
			count, err = c.count(ctx, kind)
			return err
		}

		if !l.anywhere(i, appendEvent) || !l.anywhere(i+1, getCount) || !assert.Equal(l.t, i+1, count, "the count of %s", kind) {
			return
		}
		l.acked[w].Add(1)
	}
}

// follow checks that the stream has each writer's events once and in order. It changes nodes every few seconds.
func (l *load) follow() {
	var cursor string
	take := func(e event, at string) bool {
		cursor = at
		w := int(e.Kind[0] - '0')
		return assert.Equal(l.t, fmt.Sprint(w, "/", l.streamed[w].Add(1)-1), e.Text)
	}
	l.anywhere(0, func(ctx context.Context, c client) error { return c.follow(ctx, cursor, take) })
}

// awaitMore waits until every writer has advanced, and the stream too.
func (l *load) awaitMore(step string) {
	l.t.Helper()
	for w := range writers {
		target := l.acked[w].Load() + 20
		require.Eventually(l.t, func() bool { return l.streamed[w].Load() >= target || l.t.Failed() }, patience, 20*time.Millisecond, step)
	}
	require.False(l.t, l.t.Failed(), step)
	l.t.Logf("%s: the first writer has %d events", step, l.acked[0].Load())
}

func TestProcessesJoinDieAndLeaveUnderLoad(t *testing.T) {
	longtest.Skip(t)
	d := newDeployment(t, "a", "b", "c", "d", "e")
	var members []string
	for _, name := range []string{"a", "b", "c"} {
		members = append(members, name+"="+d.nodes[name].addr)
	}
	join := []string{"-join", d.nodes["a"].addr, "-join", d.nodes["b"].addr}

	for _, name := range []string{"a", "b", "c"} {
		d.start(name, members...)
	}
	d.eventually(d.nodes["c"].ready)
	l := startLoad(d)
	l.awaitMore("bootstrap")

	require.Zero(t, d.signal("a", syscall.SIGTERM), "a clean stop")
	l.awaitMore("a has stopped")
	d.start("a", members...)
	d.eventually(d.nodes["a"].ready)

	d.start("d", join...)
	d.eventually(d.nodes["d"].ready)
	l.awaitMore("d has joined")

	d.signal("b", syscall.SIGKILL)
	l.awaitMore("b was killed")
	d.start("b", members...)
	d.eventually(d.nodes["b"].ready)

	requireStatus(t, http.StatusConflict, d.nodes["a"].remove(t.Context(), "c?dead", token))
	d.signal("c", syscall.SIGKILL)
	require.NoError(t, os.RemoveAll(filepath.Join(d.dir, "events-data-c")))
	d.start("e", join...)
	d.eventually(func(ctx context.Context) error { return d.nodes["a"].remove(ctx, "c?dead", token) })
	l.awaitMore("e has replaced c")

	d.eventually(func(ctx context.Context) error { return d.nodes["d"].remove(ctx, "a", token) })
	require.Equal(t, 1, d.await("a"), "a removed node ends, and says why")
	l.awaitMore("a was decommissioned")

	l.stopped.Store(true)
	l.writing.Wait()
	left := []string{"b", "d", "e"}
	for w := range writers {
		acked := l.acked[w].Load()
		require.Eventually(t, func() bool { return l.streamed[w].Load() == acked }, patience, 20*time.Millisecond)

		for _, name := range left {
			count, err := d.nodes[name].count(t.Context(), fmt.Sprint(w))
			require.NoError(t, err)
			require.EqualValues(t, acked, count, name)
		}
	}

	for _, name := range left {
		require.NoError(t, d.running[name].Signal(syscall.SIGTERM))
	}
	for _, name := range left {
		require.Zero(t, d.await(name), "the whole cluster stops cleanly")
	}
}
