//go:build unix

package httptransport_test

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// mirror returns the request of each call.
type mirror struct{ transport.Handler }

func (mirror) HandleCall(_ context.Context, _ transport.Peer, _ string, req []byte) ([]byte, error) {
	return req, nil
}

// A workload is one round of calls.
type workload struct {
	name                 string
	callers, calls, size int // calls is per caller, and size in bytes
}

// prepare returns a function that runs one round between two new transports, and returns its wall and CPU time per call.
func (w workload) prepare(b *testing.B, newTransport func() transport.Transport) func() (wall, cpu float64) {
	from := newTransport()
	to := newTransport()
	for name, tr := range map[string]transport.Transport{"from": from, "to": to} {
		require.NoError(b, tr.Start(transport.Identity{Cluster: "c", Name: name}, mirror{}))
		b.Cleanup(func() { _ = tr.Close() })
	}
	request := make([]byte, w.size)

	round := func() (wall, cpu float64) {
		began := time.Now()
		used := cpuTime(b)

		var callers sync.WaitGroup
		for range w.callers {
			callers.Go(func() {
				for range w.calls {
					if _, err := from.Call(b.Context(), to.Addr(), "m", request); err != nil {
						assert.NoError(b, err)
						return
					}
				}
			})
		}
		callers.Wait()

		n := float64(w.callers * w.calls)
		return float64(time.Since(began)) / n, float64(cpuTime(b)-used) / n
	}
	round() // connects
	return round
}

func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkVersusTCP runs pairs of rounds, one over TCP and one over HTTP, which take turns to go
// first. It reports the medians over all pairs. Use -benchtime 40x.
func BenchmarkVersusTCP(b *testing.B) {
	for _, scheme := range []string{"http", "https"} {
		for _, w := range []workload{
			{"1 caller, 1 KiB", 1, 1000, 1 << 10},
			{"256 callers, 1 KiB", 256, 40, 1 << 10},
			{"8 callers, 256 KiB", 8, 25, 256 << 10},
		} {
			b.Run(scheme+"/"+w.name, func(b *testing.B) { w.compare(b, site{https: scheme == "https"}) })
		}
	}
}

func (w workload) compare(b *testing.B, s site) {
	rounds := [2]func() (wall, cpu float64){
		w.prepare(b, func() transport.Transport {
			tcp, err := transport.NewTCP(transport.TCPConfig{Listen: "127.0.0.1:0", MaxFrame: maxFrame})
			require.NoError(b, err)
			return tcp
		}),
		w.prepare(b, func() transport.Transport { return s.transport(b, "127.0.0.1:0") }),
	}

	samples := map[string][]float64{}
	for pair := 0; b.Loop(); pair++ {
		var wall, cpu [2]float64
		for _, i := range []int{pair % 2, 1 - pair%2} {
			wall[i], cpu[i] = rounds[i]()
		}

		for unit, value := range map[string]float64{
			"tcp-calls/s":      1e9 / wall[0],
			"http-calls/s":     1e9 / wall[1],
			"rate-ratio":       wall[0] / wall[1],
			"tcp-cpu-ns/call":  cpu[0],
			"http-cpu-ns/call": cpu[1],
			"cpu-ratio":        cpu[1] / cpu[0],
		} {
			samples[unit] = append(samples[unit], value)
		}
	}

	b.ReportMetric(0, "ns/op") // the time of a pair says nothing
	for unit, values := range samples {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
	}
}
