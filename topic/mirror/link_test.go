//go:build integration

package mirror

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// These tests measure the use of a link. Time is virtual, so they do not depend on the machine, and leave out the CPU.

func noise(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(rand.Uint32())
	}
	return b
}

// reading returns a JSON value of 91 bytes.
func reading(i int, r *rand.Rand) stele.Record {
	at := time.Date(2026, 3, 1, 0, 0, i, 0, time.UTC)
	value := fmt.Appendf(nil, `{"device":"shop-17","sensor":"fridge-%d","at":%q,"celsius":%4.1f,"n":%3d}`,
		r.IntN(8), at.Format(time.RFC3339), 10+10*r.Float64(), 100+r.IntN(900))
	return stele.Record{Value: value, Timestamp: at}
}

func noisy(int, *rand.Rand) stele.Record { return stele.Record{Value: noise(1000)} }

// fill writes n records to each partition.
func (s *site) fill(partitions uint32, n int, record func(int, *rand.Rand) stele.Record) {
	r := rand.New(rand.NewPCG(1, 1))
	for p := range partitions {
		for from := 0; from < n; from += 500 {
			var records []stele.Record
			for i := from; i < min(from+500, n); i++ {
				records = append(records, record(i, r))
			}
			s.Write(readings, p, records...)
		}
	}
}

// drain waits until a site has n records, and returns how long that took.
func (s *site) drain(n int) time.Duration {
	began := time.Now()
	virtual.Until(20*time.Minute, 50*time.Millisecond, func() bool { return s.count() >= int64(n) })
	require.EqualValues(s, n, s.count())
	return time.Since(began)
}

func TestABacklogFillsTheLink(t *testing.T) {
	longtest.Skip(t)
	cases := []struct {
		name       string
		direction  direction
		kbit       int64
		partitions uint32
		each       int
		record     func(int, *rand.Rand) stele.Record
	}{
		{"noise", push, 256, 1, 2000, noisy},
		{"readings", push, 256, 1, 150_000, reading},
		{"many partitions", push, 256, 40, 50, noisy},
		{"noise", push, 10_000, 1, 40_000, noisy},
		{"pulled noise", pull, 256, 1, 2000, noisy},
		{"pulled noise", pull, 10_000, 1, 40_000, noisy},
	}

	for _, c := range cases {
		t.Run(fmt.Sprintf("%s at %d kbit per second", c.name, c.kbit), func(t *testing.T) {
			run(t, func(w *world) {
				cfg := stele.TopicConfig{Partitions: c.partitions}
				centre := w.centre(1, cfg)
				device := w.device(cfg)
				link := thin(c.kbit)
				if c.kbit > 1000 {
					link.PacketBytes = 0
				}
				w.network.SetLink(uplink, link)

				remote := centre.dial()
				from, to, call := device, centre, remote.Push
				if c.direction == pull {
					from, to, call = centre, device, remote.Pull
				}
				from.fill(c.partitions, c.each, c.record)
				time.Sleep(5 * time.Second) // to connect

				total := int(c.partitions) * c.each
				device.start(call, Config{})
				took := to.drain(total)
				sent, received := w.network.Traffic(uplink)
				moved := float64(max(sent, received))

				// Bytes that are sent twice must not count as use.
				useful := min(moved, float64(total*len(c.record(0, rand.New(rand.NewPCG(1, 1))).Value)))
				share := 8 * useful / took.Seconds() / float64(link.BitsPerSecond)
				w.Logf("%v, %.0f%% of the link, %.1f B for each record", took, 100*share, moved/float64(total))
				require.GreaterOrEqual(w, share, 0.8)

				if c.name == "readings" {
					require.Len(w, reading(0, rand.New(rand.NewPCG(1, 1))).Value, 91)
					require.Less(w, moved/float64(total), 30.0)
				}
			})
		})
	}
}

func TestABacklogCrossesALinkThatSlowsDownAndFlaps(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		device.fill(1, 8000, noisy)
		device.pushTo(centre)
		centre.drain(8000)

		// The link is never up for as long as a request of the fast link would need.
		w.network.SetLink(uplink, offline)
		device.fill(1, 1000, noisy)
		for range 10 {
			time.Sleep(20 * time.Second)
			w.network.SetLink(uplink, thin(256))
			time.Sleep(20 * time.Second)
			w.network.SetLink(uplink, offline)
		}
		require.EqualValues(w, 9000, centre.count())
	})
}

func TestSeveralSendersUploadABacklogOnce(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, func(w *world) {
		const records = 3000
		centre := w.centre(1, one)
		device := w.device(one)
		device.fill(1, records, noisy)
		w.network.SetLink(uplink, thin(1000))

		var stops []func() error
		for range 3 {
			stops = append(stops, device.pushTo(centre))
		}
		centre.drain(records)
		sent, _ := w.network.Traffic(uplink)
		require.Less(w, sent, int64(records*1000*11/10))

		// Whichever remains takes over.
		for i, stop := range stops[:2] {
			_ = stop()
			device.put("a")
			require.Less(w, centre.drain(records+i+1), 3*standbyWait)
		}
	})
}

// memoryInUse returns the bytes of the process's live heap and stacks.
func memoryInUse() int64 {
	runtime.GC()
	runtime.GC() // the first leaves what pools hold

	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}

// All members share one heap, so only the centre of one member shows the most that any of them needs.
func TestACentreServesAThousandSources(t *testing.T) {
	longtest.Skip(t)
	for _, members := range []int{1, 3} {
		t.Run(fmt.Sprint("members=", members), func(t *testing.T) {
			run(t, func(w *world) { serveAThousandSources(w, members) })
		})
	}
}

func serveAThousandSources(w *world, members int) {
	const sources, each = 1000, 200
	device := w.device(one)
	device.fill(1, each, reading)
	before := memoryInUse()

	var metrics []*prometheus.Registry
	centre := w.centre(members, stele.TopicConfig{Partitions: 8}, func(cfg *stele.Config) {
		registry := prometheus.NewRegistry()
		metrics = append(metrics, registry)
		cfg.Metrics = registry
	})

	remotes := map[string]*Remote{}
	for i := range sources {
		name := fmt.Sprint("shop-", i)
		w.network.SetLink(name, pipenet.Link{Delay: 100 * time.Millisecond})
		remotes[name] = centre.dial(func(c *stele.ClientConfig) { c.Dialer = w.network.DialFrom(name) })
		device.start(remotes[name].Push, Config{Name: name})
	}

	first := centre.drain(sources * each)
	device.put("a")
	next := centre.drain(sources * (each + 1))
	w.Logf("the backlogs took %v, and the next record of each %v", first, next)
	require.Less(w, next, 2*time.Second)

	// The sources share that heap too, so they end before it is measured. Cut links keep the centre from noticing.
	var closing sync.WaitGroup
	for name, remote := range remotes {
		w.network.SetLink(name, offline)
		closing.Go(remote.Close)
	}
	closing.Wait()

	used := memoryInUse() - before
	for _, registry := range metrics {
		require.EqualValues(w, sources, valueOf(w, registry, "stele_clients"))
	}

	w.Logf("the centre uses %d MiB, with its simulated disks and links, and what the closed sources retain", used>>20)
	require.Less(w, used, int64(members)*512<<20, "the default memory budget")
}
