//go:build integration

package membench

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/node/membudget"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

const (
	// journalFill is written before the node is killed, so that it restarts with a
	// large journal to replay.
	journalFill  = 100 << 20
	baselineTime = 10 * time.Second
	settleTime   = time.Second
	pollInterval = 250 * time.Millisecond
	loadLimit    = 30 * time.Second // a longer catch-up finishes without load
	catchUpLimit = 8 * time.Minute

	peakMetric = "peak-RSS-MiB"
)

// BenchmarkCatchUp kills one of three nodes, writes a backlog, and restarts the
// node under a steady load. It reports:
//
//	peak-RSS-MiB  the highest peak of any node over the whole run
//	elections     terms started during catch-up, except by leader balancing
//	p99-ratio     produce latency during catch-up, over that of the healthy cluster
//	dropped       append frames and messages dropped once the node is back
//
// Latency until the restarted node is ready is reported separately: replaying its
// journal occupies the disk that all three nodes share.
func BenchmarkCatchUp(b *testing.B) {
	for _, s := range []struct{ partitions, mib int }{{200, 8}, {32, 32}, {200, 80}, {32, 320}} {
		b.Run(fmt.Sprintf("%dx%dMiB", s.partitions, s.mib), func(b *testing.B) {
			for range b.N {
				for unit, value := range catchUp(b, s.partitions, s.mib<<20) {
					b.ReportMetric(value, unit)
				}
			}
		})
	}
}

// No node outgrows its memory budget while one catches up with a backlog of twice that size.
func TestCatchUpStaysWithinTheBudget(t *testing.T) {
	longtest.Skip(t)
	t.Setenv("GOGC", "100") // of the nodes; the budget is for this setting
	t.Setenv("GOMEMLIMIT", "off")
	const partitions = 32
	metrics := catchUp(t, partitions, int(2*membudget.Default/partitions))
	require.LessOrEqual(t, metrics[peakMetric], float64(membudget.Default>>20))
}

// catchUp returns the metrics of BenchmarkCatchUp by their units.
func catchUp(b testing.TB, partitions, backlog int) map[string]float64 {
	nodes := startCluster(b)
	writer, other, lagging := nodes[0], nodes[1], nodes[2]
	for _, n := range nodes {
		defer n.kill()
	}
	writer.call(request{Op: opCreate, Partitions: partitions})
	writer.call(request{Op: opFill, Partitions: partitions, Bytes: journalFill / partitions})
	syscall.Sync()
	writer.call(request{Op: opStartLoad, Partitions: partitions})
	time.Sleep(baselineTime)
	baseline := writer.call(request{Op: opStopLoad}).P99

	lagging.kill()
	writer.call(request{Op: opFill, Partitions: partitions, Bytes: fillRecordBytes}) // waits for new leaders
	failedOver, start := writer.status(), time.Now()
	writer.call(request{Op: opFill, Partitions: partitions, Bytes: backlog})
	syscall.Sync()
	time.Sleep(settleTime)
	writer.call(request{Op: opFill, Partitions: partitions, Bytes: fillRecordBytes}) // starts a checkpoint that is due
	time.Sleep(settleTime)
	before := writer.status()
	b.Logf("backlog: %v, %d elections, peak RSS %d and %d MiB",
		time.Since(start).Round(time.Millisecond), elections(failedOver, before), before.PeakRSS>>20, other.status().PeakRSS>>20)

	writer.call(request{Op: opStartLoad, Partitions: partitions})
	start = time.Now()
	lagging.start(listen(b, lagging.addr))
	after := lagging.status()
	b.Logf("restart: %v, peak RSS %d MiB", time.Since(start).Round(time.Millisecond), after.PeakRSS>>20)
	restartP99 := writer.call(request{Op: opStopLoad}).P99
	writer.call(request{Op: opStartLoad, Partitions: partitions})
	dropped := -writer.status().Dropped - other.status().Dropped
	waitUntil := func(limit time.Duration) {
		for ; !caughtUp(before, after) && time.Since(start) < limit; after = lagging.status() {
			time.Sleep(pollInterval)
		}
	}
	waitUntil(loadLimit)
	p99 := writer.call(request{Op: opStopLoad}).P99
	waitUntil(catchUpLimit)
	require.True(b, caughtUp(before, after), "the node did not catch up")
	elapsed := time.Since(start)

	var peak int64
	for _, n := range nodes {
		s := n.status()
		b.Logf("peak RSS of %s: %d MiB", n.spec.Name, s.PeakRSS>>20)
		peak, dropped = max(peak, s.PeakRSS), dropped+s.Dropped
	}
	return map[string]float64{
		"ns/op":           0,
		peakMetric:        float64(peak) / (1 << 20),
		"elections":       float64(elections(before, after)),
		"dropped":         dropped,
		"baseline-p99-ms": baseline.Seconds() * 1000,
		"restart-p99-ms":  restartP99.Seconds() * 1000,
		"p99-ratio":       float64(p99) / float64(baseline),
		"MiB/s":           float64(partitions) * float64(backlog>>20) / elapsed.Seconds(),
	}
}

func caughtUp(target, now response) bool {
	for i, want := range target.Partitions {
		if p := now.Partitions[i]; p.Leader == 0 || p.End < want.End {
			return false
		}
	}
	return true
}

// elections counts new terms. Leader balancing starts one when it moves a partition
// to its preferred leader, which is not counted.
func elections(before, after response) int {
	n := after.MetadataTerm - before.MetadataTerm
	for i, p := range after.Partitions {
		old := before.Partitions[i]
		n += p.Term - old.Term
		if p.Term > old.Term && p.Leader == p.Preferred && old.Leader != p.Preferred {
			n--
		}
	}
	return n
}

// process is a node in a child process.
type process struct {
	b    testing.TB
	spec nodeSpec
	addr string
	cmd  *exec.Cmd
	in   *json.Encoder
	out  *json.Decoder
}

func startCluster(b testing.TB) []*process {
	var listeners []*net.TCPListener
	var members []stele.Peer
	for _, name := range []string{"writer", "other", "lagging"} {
		l := listen(b, "127.0.0.1:0")
		listeners, members = append(listeners, l), append(members, stele.Peer{Name: name, Addr: l.Addr().String()})
	}
	var nodes []*process
	for i, m := range members {
		p := &process{b: b, addr: m.Addr, spec: nodeSpec{Name: m.Name, Dir: b.TempDir(), Members: members}}
		p.start(listeners[i])
		nodes = append(nodes, p)
	}
	for _, p := range nodes {
		p.status() // waits until the node is ready
	}
	return nodes
}

func listen(b testing.TB, addr string) *net.TCPListener {
	l, err := net.Listen("tcp", addr)
	require.NoError(b, err)
	return l.(*net.TCPListener)
}

// start starts the process, which takes over the listener.
func (p *process) start(l *net.TCPListener) {
	defer l.Close()
	socket, err := l.File()
	require.NoError(p.b, err)
	defer socket.Close()
	spec, err := json.Marshal(p.spec)
	require.NoError(p.b, err)
	p.cmd = exec.Command(os.Args[0])
	p.cmd.Env = append(os.Environ(), nodeEnv+"="+string(spec))
	p.cmd.ExtraFiles, p.cmd.Stderr = []*os.File{socket}, os.Stderr
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	in, err := p.cmd.StdinPipe()
	require.NoError(p.b, err)
	out, err := p.cmd.StdoutPipe()
	require.NoError(p.b, err)
	p.in, p.out = json.NewEncoder(in), json.NewDecoder(out)
	require.NoError(p.b, p.cmd.Start())
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // it may have exited
	_ = p.cmd.Wait()
}

func (p *process) call(req request) (resp response) {
	require.NoError(p.b, p.in.Encode(req))
	require.NoError(p.b, p.out.Decode(&resp))
	return resp
}

func (p *process) status() response { return p.call(request{Op: opStatus}) }
