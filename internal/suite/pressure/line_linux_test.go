//go:build integration

package pressure

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// The default is that of most systems, and fills a queue until packets are lost.
var congestion = flag.String("line.congestion", "cubic", "the congestion control of TCP on real lines")

// A namespace is a network namespace that one thread has entered. It has no name, and ends with the test.
type namespace struct {
	t      *testing.T
	thread int
	work   chan func()
}

// newNamespace skips the test unless the process may create a namespace, which needs root.
func newNamespace(t *testing.T) *namespace {
	n := &namespace{t: t, work: make(chan func())}
	t.Cleanup(func() { close(n.work) })
	go func() {
		runtime.LockOSThread() // for good, so that no other goroutine inherits the namespace
		for f := range n.work {
			f()
		}
	}()

	err := n.do(func() error {
		n.thread = syscall.Gettid()
		return syscall.Unshare(syscall.CLONE_NEWNET)
	})
	if err != nil {
		t.Skipf("a network namespace needs root: %v", err)
	}

	n.run("ip link set lo up")
	return n
}

func (n *namespace) do(f func() error) error {
	result := make(chan error)
	n.work <- func() { result <- f() }
	return <-result
}

// run runs a command in the namespace, and returns its output.
func (n *namespace) run(format string, args ...any) string {
	words := strings.Fields(fmt.Sprintf(format, args...))
	var output []byte
	err := n.do(func() (err error) {
		output, err = exec.Command(words[0], words[1:]...).CombinedOutput()
		return err
	})
	require.NoError(n.t, err, "%s: %s", words, output)
	return string(output)
}

// adopt replaces a new socket with one of the namespace. The dial itself then does not occupy the namespace's thread.
func (n *namespace) adopt(_, _ string, socket syscall.RawConn) error {
	return n.do(func() error {
		own, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer syscall.Close(own)

		if err := syscall.SetsockoptString(own, syscall.IPPROTO_TCP, syscall.TCP_CONGESTION, *congestion); err != nil {
			return err
		}
		if closed := socket.Control(func(fd uintptr) { err = syscall.Dup3(own, int(fd), syscall.O_CLOEXEC) }); closed != nil {
			return closed
		}
		return err
	})
}

func (n *namespace) dial(ctx context.Context, _, address string) (net.Conn, error) {
	return (&net.Dialer{Control: n.adopt}).DialContext(ctx, "tcp4", address)
}

func (n *namespace) listen(host string) net.Listener {
	l, err := (&net.ListenConfig{Control: n.adopt}).Listen(n.t.Context(), "tcp4", host+":0")
	require.NoError(n.t, err)
	return l
}

// nearHost is the address at one end of a line. The other end has one for each of three members.
const nearHost = "10.0.0.100"

func farHost(member int) string { return fmt.Sprint("10.0.0.", 1+member) }

// A line connects two namespaces with the kernel's TCP. Its queues are in a third, as in a modem, because the
// kernel does not let a socket fill a queue of its own machine.
type line struct{ near, modem, far *namespace }

func newLine(t *testing.T) line {
	longtest.Program(t, "ip")
	longtest.Program(t, "tc")

	l := line{newNamespace(t), newNamespace(t), newNamespace(t)}
	l.modem.run("ip link add name br0 up type bridge")
	l.plug(l.near, "near", nearHost)
	l.plug(l.far, "far", farHost(0), farHost(1), farHost(2))
	return l
}

func (l line) plug(end *namespace, port string, hosts ...string) {
	l.modem.run("ip link add name %s type veth peer name eth0 netns %d", port, end.thread)
	l.modem.run("ip link set %s master br0 up", port)
	end.run("ip link set eth0 gso_max_segs 1 up") // so that the queue holds and drops single packets
	end.run("ip route add 10.0.0.0/24 dev eth0")
	for _, host := range hosts {
		end.run("ip addr add %s dev eth0", host)
	}
}

// narrow limits both directions to 256 kbit/s.
func (l line) narrow(queue time.Duration) {
	for _, port := range []string{"near", "far"} {
		l.modem.run("tc qdisc add dev %s root tbf rate 256kbit burst 4k latency %dms", port, queue.Milliseconds())
	}
}

// unplug removes a member's address, so that its peers get no response at all.
func (l line) unplug(member int) { l.far.run("ip addr del %s/32 dev eth0", farHost(member)) }

// carried returns the bytes that have reached one end since narrow, with their headers.
func (l line) carried(port string) (bytes int) {
	_, counters, _ := strings.Cut(l.modem.run("tc -s qdisc show dev %s", port), "Sent ")
	_, err := fmt.Sscan(counters, &bytes)
	require.NoError(l.modem.t, err)
	return bytes
}
