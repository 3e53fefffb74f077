//go:build integration

package fleet

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

var verbose = flag.Bool("logs", false, "print the nodes' logs")

func TestMain(m *testing.M) { testmain.Virtual(m) }

// grace is a period that covers a hand-over at the default rate.
const grace = 2 * time.Minute

var threeZones = []string{"a", "b", "c"}

// options describe a fleet. All of its machines have the same settings.
type options struct {
	seed       uint64
	size       int
	zones      []string
	disposable bool
	configure  func(*stele.Config)
}

// A machine has a new name and disk, and often the address of one that is gone.
type machine struct {
	name, addr, zone string
	launched         time.Time
	disk             *simfs.FS
	process          atomic.Pointer[stele.Node] // nil while it is down
}

func (m *machine) node() *stele.Node { return m.process.Load() }

// A fleet is a set of machines. Only the test's goroutine changes it, and evictions.
type fleet struct {
	*testing.T
	options
	rng *rand.Rand
	net *transport.Network

	mu       sync.Mutex // held to change machines and freed, and by other goroutines to read them
	machines []*machine // the oldest first
	freed    []string   // addresses of terminated machines
	launched int

	evictions sync.WaitGroup
	slow      bool // the machines copy at copyRate
}

// run starts a fleet, and calls test once its cluster is in sync.
func run(t *testing.T, opts options, test func(*fleet)) {
	virtual.Test(t, func(t *testing.T) {
		f := &fleet{
			T:       t,
			options: opts,
			rng:     rand.New(rand.NewPCG(opts.seed, 1)),
			net:     transport.NewNetwork(opts.seed, nil),
		}
		f.net.SetFaults(transport.Faults{MinLatency: 200 * time.Microsecond, MaxLatency: 2 * time.Millisecond})
		defer func() {
			if t.Failed() {
				f.describe()
			}
			f.terminate(f.all()...)
			f.evictions.Wait()
		}()

		first := f.launch(opts.size)
		_, err := f.first().Bootstrap(f.within(time.Minute), stele.BootstrapOptions{Expect: min(opts.size, 3)})
		require.NoError(t, err)
		f.waitInSync(first...)
		virtual.Sleep(5 * time.Second) // for the cluster version and the zones
		test(f)
	})
}

// within returns a context that ends after d.
func (f *fleet) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(f.Context(), d)
	f.Cleanup(cancel)
	return ctx
}

func (f *fleet) until(limit time.Duration, what string, holds func() bool) {
	f.Helper()
	require.True(f, virtual.Until(limit, time.Second, holds), "not within %v: %s", limit, what)
}

func (f *fleet) all() []*machine {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.machines)
}

func (f *fleet) running() []*machine {
	return slices.DeleteFunc(f.all(), func(m *machine) bool { return m.node() == nil })
}

func (f *fleet) in(zone string) []*machine {
	return slices.DeleteFunc(f.all(), func(m *machine) bool { return m.zone != zone })
}

// first returns the node of the oldest running machine.
func (f *fleet) first() *stele.Node { return f.running()[0].node() }

// discoveryLag is how long discovery takes to list a machine. It never forgets an address.
const discoveryLag = 5 * time.Second

func (f *fleet) discover(context.Context) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	addrs := slices.Clone(f.freed)
	for _, m := range f.machines {
		if time.Since(m.launched) >= discoveryLag {
			addrs = append(addrs, m.addr)
		}
	}
	return addrs, nil
}

// launch starts n new machines, each in the zone that has the fewest.
func (f *fleet) launch(n int) (launched []*machine) {
	for range n {
		zone := ""
		if f.zones != nil {
			zone = slices.MinFunc(f.zones, func(a, b string) int { return len(f.in(a)) - len(f.in(b)) })
		}
		launched = append(launched, f.launchIn(zone))
	}
	return launched
}

func (f *fleet) launchIn(zone string) *machine {
	f.launched++
	m := &machine{
		name:     fmt.Sprint("m", f.launched),
		addr:     fmt.Sprint("host-", f.launched),
		zone:     zone,
		launched: time.Now(),
		disk:     simfs.New(f.rng.Uint64()),
	}

	f.mu.Lock()
	if last := len(f.freed) - 1; last >= 0 && f.rng.IntN(3) > 0 {
		m.addr = f.freed[last]
		f.freed = f.freed[:last]
	}
	f.machines = append(f.machines, m)
	f.mu.Unlock()

	f.start(m)
	return m
}

// start opens a node on each machine's disk.
func (f *fleet) start(machines ...*machine) {
	for _, m := range machines {
		cfg := stele.Config{
			Cluster:      "shop",
			Name:         m.name,
			Zone:         m.zone,
			Dir:          "data",
			Discover:     f.discover,
			Disposable:   f.disposable,
			Transport:    f.net.Transport(m.addr),
			FS:           m.disk,
			JournalBytes: 64 << 10,
			SegmentBytes: 64 << 10,
		}
		if *verbose {
			cfg.Logger = zaptest.NewLogger(f, zaptest.Level(zap.InfoLevel))
		}
		if f.configure != nil {
			f.configure(&cfg)
		}
		f.slow = cfg.CopyRate == copyRate

		node, err := stele.Open(f.Context(), cfg)
		require.NoError(f, err, m.name)
		m.process.Store(node)
	}
}

// copyingTime returns what slow copies may add to a hand-over or a rebuild: the time to send all of the
// running machines' logs through one of them.
func (f *fleet) copyingTime() time.Duration {
	if !f.slow {
		return 0
	}

	var bytes int64
	for _, m := range f.running() {
		for _, p := range m.node().Status().Partitions {
			bytes += p.LogBytes
		}
	}
	return time.Duration(bytes/copyRate) * time.Second
}

func (f *fleet) waitInSync(machines ...*machine) {
	f.Helper()
	for _, m := range machines {
		require.NoError(f, m.node().WaitInSync(f.within(5*time.Minute+f.copyingTime())), m.name)
	}
}

// stop gives the machines a grace period, all at once, and returns the errors of their waits. They keep their disks.
func (f *fleet) stop(period time.Duration, machines ...*machine) []error {
	ctx := f.within(period)
	errs := make([]error, len(machines))
	var stops sync.WaitGroup
	for i, m := range machines {
		stops.Go(func() {
			errs[i] = m.node().WaitToStop(ctx)
			_ = m.node().Close(ctx) // it is killed if the time is up
			f.crash(m)
		})
	}
	stops.Wait()
	return errs
}

// retire stops machines with the usual grace period, which must be enough, and terminates them.
func (f *fleet) retire(machines ...*machine) {
	f.Helper()
	for _, err := range f.stop(grace+f.copyingTime(), machines...) {
		require.NoError(f, err)
	}
	f.terminate(machines...)
}

// evict takes a machine out of the fleet without waiting, as Kubernetes does. It gets its signal after a delay,
// and is destroyed when it has stopped or its grace period has ended.
func (f *fleet) evict(m *machine, delay, period time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.machines = slices.DeleteFunc(f.machines, func(o *machine) bool { return o == m })

	f.evictions.Go(func() {
		testcluster.SleepIn(f.Context(), delay)
		if period > 0 {
			f.stop(period, m)
		}
		f.terminate(m)
	})
}

// crash cuts the machines' power.
func (f *fleet) crash(machines ...*machine) {
	for _, m := range machines {
		if node := m.process.Swap(nil); node != nil {
			node.Abort()
			m.disk = m.disk.Image(simfs.Random)
		}
	}
}

// terminate destroys the machines with their disks.
func (f *fleet) terminate(machines ...*machine) {
	f.crash(machines...)

	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range machines {
		f.machines = slices.DeleteFunc(f.machines, func(o *machine) bool { return o == m })
		f.freed = append(f.freed, m.addr)
	}
}

// split cuts the links between side and the other machines.
func (f *fleet) split(side ...*machine) {
	for _, a := range side {
		for _, b := range f.all() {
			if !slices.Contains(side, b) {
				f.net.Cut(a.addr, b.addr)
				f.net.Cut(b.addr, a.addr)
			}
		}
	}
}

// votes returns the numbers of voters in the zones that have any, in ascending order.
func (f *fleet) votes() (counts []int) {
	byZone := map[string]int{}
	for _, m := range f.first().Members() {
		if m.Seat == stele.SeatVoter {
			byZone[m.Zone]++
		}
	}

	for _, n := range byZone {
		counts = append(counts, n)
	}
	slices.Sort(counts)
	return counts
}

func (f *fleet) awaitVotes(want ...int) {
	f.Helper()
	f.until(3*time.Minute, fmt.Sprint("the votes are ", want), func() bool { return slices.Equal(f.votes(), want) })
}

// checkCopies returns an error unless every partition has three replicas on running machines, in
// as many zones as there are, and none moves.
func (f *fleet) checkCopies() error {
	zoneOf := map[stele.NodeID]string{}
	for _, m := range f.running() {
		zoneOf[m.node().Status().Node] = m.zone
	}

	for _, t := range f.first().Internals().Meta.Topics() {
		for _, p := range t.Partitions {
			copies := 0
			zones := map[string]bool{}
			for _, r := range p.Replicas {
				if zone, ok := zoneOf[r.Node]; ok {
					copies++
					zones[zone] = true
				}
			}
			if copies != 3 || len(p.Replicas) != 3 || len(zones) < len(f.zones) || p.Target != nil {
				return fmt.Errorf("%s/%d has the replicas %v and the move %+v", t.Name, p.Index, p.Replicas, p.Target)
			}
		}
	}
	return nil
}

// describe logs the state of a failed test.
func (f *fleet) describe() {
	var ready *stele.Node
	for _, m := range f.running() {
		f.Log(m.name, m.addr, m.node().Status().Metadata.Role, m.node().Readiness())
		if ready == nil || m.node().Readiness().Ready() {
			ready = m.node()
		}
	}
	if ready == nil {
		return
	}

	for _, m := range ready.Members() {
		f.Logf("member %s %v %s %s %v %+v", m.Name, m.Node, m.Addr, m.Zone, m.Seat, m.Liveness)
	}
	problems, _ := ready.Problems(context.Background())
	for _, p := range problems {
		f.Log(p.Title, p.Detail)
	}
	f.Logf("at %s: %v", time.Now().Format(time.TimeOnly), ready.Decommissions())
	if meta := ready.Internals().Meta; meta != nil {
		f.Logf("moves: %+v", meta.Moves())
	}
}
