//go:build integration && unix

package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/child"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin/cli"
	"github.com/stelelog/stele/topic/backup"
)

// patience covers a client's wait before it accepts that its cluster was replaced.
const patience = 3 * time.Minute

// A link is a proxy in front of the centre, which can be cut.
type link struct {
	net.Listener
	mu sync.Mutex
	up context.Context
	// cut ends up, and with it all connections.
	cut context.CancelFunc
}

func newLink(t *testing.T, to string) *link {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l := &link{Listener: listener}
	l.heal(t)

	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	t.Cleanup(func() { _ = listener.Close() })
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			serving.Go(func() { l.relay(conn, to) })
		}
	})
	return l
}

func (l *link) heal(t *testing.T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.up, l.cut = context.WithCancel(t.Context())
}

func (l *link) relay(in net.Conn, to string) {
	defer in.Close()
	l.mu.Lock()
	ctx, cancel := context.WithCancel(l.up)
	l.mu.Unlock()
	defer cancel()

	out, err := new(net.Dialer).DialContext(ctx, "tcp", to)
	if err != nil {
		return
	}
	defer out.Close()

	for _, pair := range [][2]net.Conn{{in, out}, {out, in}} {
		go func() {
			defer cancel()
			_, _ = io.Copy(pair[0], pair[1]) // it ends when either is closed
		}()
	}
	<-ctx.Done()
}

// A process is the program under one name.
type process struct {
	*child.Process
	input io.Writer

	mu    sync.Mutex
	lines []string
}

func (p *process) printed() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.lines)
}

func (p *process) kill() { _ = p.Kill() } // it may have ended

// A deployment keeps a ledger of the readings that its devices have stored.
type deployment struct {
	*testing.T
	program, dir, listen string
	link                 *link
	running              map[string]*process
	stored               map[string][]string
}

func deploy(t *testing.T) *deployment {
	d := &deployment{
		T:       t,
		program: filepath.Join(t.TempDir(), "edge"),
		dir:     t.TempDir(),
		running: map[string]*process{},
		stored:  map[string][]string{},
	}
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", d.program, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)

	*certs = filepath.Join(d.dir, "certs")
	args := []string{"cert", "init", "-dir", *certs, "-members", "node-1", "-clients", "shop-1,shop-2"}
	require.Zero(t, cli.Run(t.Context(), cli.Config{Stdout: t.Output(), Stderr: t.Output()}, args))

	d.listen = freeport.Addr(t)
	d.link = newLink(t, d.listen)
	return d
}

func (d *deployment) start(name string) {
	cmd := exec.Command(d.program, "-name", name, "-centre", d.link.Addr().String(), "-listen", d.listen, "-check", "200ms")
	cmd.Dir = d.dir
	input, err := cmd.StdinPipe()
	require.NoError(d, err)
	output, err := cmd.StdoutPipe()
	require.NoError(d, err)

	p := &process{Process: child.StartIn(d, cmd, filepath.Join(d.dir, name+".log")), input: input}
	d.running[name] = p

	go func() {
		for lines := bufio.NewScanner(output); lines.Scan(); {
			p.mu.Lock()
			p.lines = append(p.lines, lines.Text())
			p.mu.Unlock()
		}
	}()
}

// enter types a line, and returns the value that the process has stored for it.
func (d *deployment) enter(name, line string) (value string) {
	p := d.running[name]
	before := len(p.printed())
	_, err := fmt.Fprintln(p.input, line)
	require.NoError(d, err)

	require.Eventually(d, func() bool {
		return slices.ContainsFunc(p.printed()[before:], func(line string) (found bool) {
			value, found = strings.CutPrefix(line, "stored ")
			return found
		})
	}, patience, time.Millisecond)
	return value
}

// record has a device store some readings, and returns the last.
func (d *deployment) record(name string, n int) (value string) {
	for range n {
		value = d.enter(name, fmt.Sprint(len(d.stored[name])))
		d.stored[name] = append(d.stored[name], value)
	}
	return value
}

// connect returns a client that does not use the link.
func (d *deployment) connect() *feature.Fixture {
	client, err := stele.Connect(d.Context(), stele.ClientConfig{
		Cluster: centreName,
		Addrs:   []string{d.listen},
		Name:    "node-1",
		TLS:     credential("members/node-1"),
		Dialer: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, d.listen)
		},
	})
	require.NoError(d, err)
	d.Cleanup(client.Abort)
	return feature.On(d.T, client)
}

// check waits until the centre's group has printed each device's last reading, and compares its topic with the ledger.
func (d *deployment) check(devices ...string) {
	d.Helper()
	for _, name := range devices {
		line := name + ": " + d.record(name, 1)
		require.EventuallyWithT(d, func(c *assert.CollectT) {
			assert.Contains(c, d.running[centreName].printed(), line)
		}, patience, 20*time.Millisecond)
	}

	client := d.connect()
	defer client.Current().Abort()
	arrived := map[string][]string{}
	for _, r := range client.Read("readings") {
		arrived[string(r.Key)] = append(arrived[string(r.Key)], string(r.Value))
	}
	require.Equal(d, d.stored, arrived)
}

// restoreCentre replaces the centre's directory by one that has only a backup.
func (d *deployment) restoreCentre(file io.Reader) {
	dir := filepath.Join(d.dir, centreName+"-data")
	require.NoError(d, os.RemoveAll(dir))

	node, err := stele.Open(d.Context(), stele.Config{Cluster: centreName, Dir: dir})
	require.NoError(d, err)
	_, err = backup.Restore(d.Context(), node, backup.RestoreConfig{}, file)
	require.NoError(d, err)
	require.NoError(d, node.Close(d.Context()))
}

func TestReadingsArriveOnceThroughEveryFailure(t *testing.T) {
	longtest.Skip(t)
	d := deploy(t)
	const a, b = "shop-1", "shop-2"

	t.Log("a cold start without the centre")
	d.start(a)
	d.start(b)
	d.record(a, 20)
	d.record(b, 20)
	d.start(centreName)
	d.check(a, b)

	t.Log("a setting arrives, and stays usable after a restart without the centre")
	d.enter(centreName, "unit=celsius")
	require.Eventually(t, func() bool { return strings.HasSuffix(d.record(a, 1), "[celsius]") }, patience, 20*time.Millisecond)
	d.link.cut()
	d.running[a].kill()
	d.start(a)
	require.Contains(t, d.record(a, 1), "[celsius]")
	d.link.heal(t)

	t.Log("the link flaps, and both sides are killed")
	for i := range 12 {
		d.record(a, 15)
		d.record(b, 15)
		if victim := []string{"", a, "", centreName}[i%4]; victim != "" {
			d.running[victim].kill()
			d.start(victim)
			continue
		}

		d.link.cut()
		d.record(a, 5)
		d.link.heal(t)
		d.check(a, b)
	}
	d.check(a, b)

	t.Log("a device is wiped")
	d.running[b].kill()
	require.NoError(t, os.RemoveAll(filepath.Join(d.dir, b+"-data")))
	d.start(b)
	d.record(b, 20)
	d.check(a, b)

	t.Log("the centre is restored from a backup that lacks the last readings")
	var file bytes.Buffer
	client := d.connect()
	client.OK(backup.Write(t.Context(), client.Current(), &file, backup.Config{}))
	client.Current().Abort()
	d.record(a, 20)
	d.check(a, b)

	d.running[centreName].kill()
	d.restoreCentre(&file)
	d.start(centreName)
	d.check(a, b)

	t.Log("a device is re-imaged from an older copy of its disk, which the centre notices")
	data := filepath.Join(d.dir, b+"-data")
	d.running[b].kill()
	require.NoError(t, os.CopyFS(data+"-image", os.DirFS(data)))
	d.start(b)
	d.check(b)

	d.running[b].kill()
	require.NoError(t, os.RemoveAll(data))
	require.NoError(t, os.Rename(data+"-image", data))
	d.start(b)
	require.Eventually(t, func() bool {
		return slices.ContainsFunc(d.running[centreName].printed(), func(line string) bool { return strings.HasPrefix(line, b+" has stopped") })
	}, patience, 20*time.Millisecond)
}
