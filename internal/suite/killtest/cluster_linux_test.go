//go:build integration

package killtest

import (
	"encoding/json"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/child"
)

// patience bounds each wait, so that a hang is reported with the nodes' logs.
const patience = 3 * time.Minute

// A cluster is three child processes on loopback.
type cluster struct {
	t       *testing.T
	dir     string
	peers   []stele.Peer
	sockets []*os.File // stay open while a node is dead, so that nothing takes its port
	nodes   [3]*process
	history history
}

type process struct {
	*rpc.Client
	*child.Process
	resumed bool
	workers sync.WaitGroup
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, dir: t.TempDir(), history: history{began: time.Now()}}
	for i := range c.nodes {
		listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		require.NoError(t, err)
		socket, err := listener.File()
		require.NoError(t, err)
		t.Cleanup(func() { _ = socket.Close() })
		c.sockets = append(c.sockets, socket)
		c.peers = append(c.peers, stele.Peer{Name: fmt.Sprint("node-", i), Addr: listener.Addr().String()})
		require.NoError(t, listener.Close())
	}
	return c
}

func (c *cluster) logPath(i int) string { return filepath.Join(c.dir, c.peers[i].Name+".log") }

// start starts nodes, waits until they have caught up, and puts load on them.
func (c *cluster) start(nodes ...int) {
	c.launch(nodes, func(p *process) *rpc.Call { return p.Go("Node.Open", true, &p.resumed, nil) })
	for _, i := range nodes {
		p := c.nodes[i]
		for _, topic := range registerTopics {
			p.workers.Go(func() { c.history.load(p, topic) })
		}
	}
}

// launch starts the processes of nodes, and waits for the calls that open them, which run concurrently.
func (c *cluster) launch(nodes []int, open func(*process) *rpc.Call) {
	var opens []*rpc.Call
	for _, i := range nodes {
		c.nodes[i] = c.spawn(i)
		opens = append(opens, open(c.nodes[i]))
	}
	for _, call := range opens {
		require.NoError(c.t, c.finish(call))
	}
}

func (c *cluster) spawn(i int) *process {
	program, err := os.Executable()
	require.NoError(c.t, err)
	text, err := json.Marshal(spec{i, c.dir, c.peers})
	require.NoError(c.t, err)

	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), specVariable+"="+string(text), "GORACE=halt_on_error=1")
	cmd.ExtraFiles = c.sockets[i : i+1]
	in, err := cmd.StdinPipe()
	require.NoError(c.t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(c.t, err)

	p := child.StartIn(c.t, cmd, c.logPath(i))
	c.t.Cleanup(func() { c.kill(i) }) // fails the test if the node has ended by itself
	return &process{Client: rpc.NewClient(pipes{out, in}), Process: p}
}

// kill sends SIGKILL to those of the nodes that run, and waits for them.
func (c *cluster) kill(nodes ...int) {
	for _, i := range nodes {
		if p := c.nodes[i]; p != nil {
			_ = p.Signal(syscall.SIGKILL) // its status is checked below
		}
	}
	for _, i := range nodes {
		if p := c.nodes[i]; p != nil {
			assert.NoError(c.t, p.Kill())
			p.workers.Wait()
			c.nodes[i] = nil
		}
	}
}

func (c *cluster) call(i int, method string, argument, result any) error {
	return c.finish(c.nodes[i].Go("Node."+method, argument, result, nil))
}

func (c *cluster) finish(call *rpc.Call) error {
	select {
	case <-call.Done:
	case <-time.After(patience):
		c.t.Fatalf("%s does not return", call.ServiceMethod)
	}
	return call.Error
}

// awaitCall repeats a call until it succeeds.
func (c *cluster) awaitCall(i int, method string, result any) {
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		err := c.finish(c.nodes[i].Go(method, true, result, nil))
		if err == nil {
			return
		}
		require.Less(c.t, time.Since(began), patience, "%s on node %d: %v", method, i, err)
	}
}

func (c *cluster) await(what string, done func() bool) {
	c.t.Helper()
	c.awaitFor(patience, what, done)
}

func (c *cluster) awaitFor(limit time.Duration, what string, done func() bool) {
	c.t.Helper()
	for began := time.Now(); !done(); time.Sleep(50 * time.Millisecond) {
		require.Less(c.t, time.Since(began), limit, "waiting until %s", what)
	}
}
