//go:build integration

package fleet

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

var (
	fleets     = flag.Uint64("fleets", longtest.Pick[uint64](0, 8), "random fleets to run")
	fleetsSeed = flag.Uint64("fleets.seed", 1, "seed of the first fleet")
)

// An orchestrator changes a fleet of disposable machines, with no call but WaitInSync, WaitToStop and
// Close. A deploy waits neither for stopping machines nor for the cluster to come to rest, and copies
// outlast its grace period. It keeps only the limits that the manual states: machines that stop together
// get the time to copy, and no second machine fails during a rebuild.
type orchestrator struct {
	*fleet
	load *load
}

var steps = []struct {
	name string
	take func(orchestrator)
}{
	{"scale", func(o orchestrator) { o.scaleTo(3 + o.rng.IntN(10)) }},
	{"scale in", func(o orchestrator) { o.scaleTo(3) }},
	{"roll", orchestrator.roll},
	{"roll", orchestrator.roll},
	{"bad surge", orchestrator.badSurge},
	{"bad rollout", orchestrator.badRollout},
	{"blue/green", orchestrator.blueGreen},
	{"kill", orchestrator.kill},
	{"kill a joining machine", orchestrator.killJoining},
	{"short grace", orchestrator.shortGrace},
	{"reboot all", orchestrator.rebootAll},
	{"zone outage", orchestrator.zoneOutage},
	{"split", orchestrator.networkSplit},
}

func TestOrchestrator(t *testing.T) {
	if *fleets == 0 {
		longtest.Skip(t)
	}

	for seed := *fleetsSeed; seed < *fleetsSeed+*fleets; seed++ {
		opts := options{seed: seed, size: 3 + int(seed%4), disposable: true}
		if seed%3 != 0 {
			opts.zones = threeZones
		}
		opts.configure = slowCopies
		if seed%5 == 0 {
			opts.configure = nil // the default ticks and rate
		}

		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			orchestrate(t, opts, 4, func(o orchestrator) {
				if seed%10 == 7 {
					o.outlastProbation()
				}
				for range 4 {
					step := steps[o.rng.IntN(len(steps))]
					o.Logf("%s: %s, with %d machines", time.Now().Format(time.TimeOnly), step.name, len(o.all()))
					step.take(o)
				}
			})
		})
	}
}

// slowTicks makes virtual minutes cheaper.
func slowTicks(cfg *stele.Config) { cfg.Tick = 250 * time.Millisecond }

func TestReplacementsKeepEveryPartition(t *testing.T) {
	longtest.Skip(t)
	orchestrate(t, options{size: 3, disposable: true}, 24, func(o orchestrator) {
		o.roll()
		o.blueGreen()
		o.scaleTo(12)
		o.settle()
		o.scaleTo(3)
	})
}

// orchestrate runs play under load, and then checks the cluster at rest.
func orchestrate(t *testing.T, opts options, partitions uint32, play func(orchestrator)) {
	run(t, opts, func(f *fleet) {
		cluster := f.first().Status().ClusterID
		verifyBulk := f.fill(2, bulkBytes)
		o := orchestrator{f, f.startLoad(partitions)}
		play(o)
		o.evictions.Wait()

		o.load.finish()
		o.await(15*time.Minute+o.copyingTime(), o.checkAtRest)
		o.load.verify()
		verifyBulk()
		for _, m := range f.all() {
			require.Equal(f, cluster, m.node().Status().ClusterID)
		}
	})
}

// await waits until check passes. Meanwhile it restarts the processes that have ended, as a supervisor does.
func (o orchestrator) await(limit time.Duration, check func() error) {
	o.Helper()
	var err error
	virtual.Until(limit, 3*time.Second, func() bool {
		for _, m := range o.all() {
			if m.node().Readiness().Code == stele.Removed {
				require.ErrorAs(o, m.node().WaitReady(o.within(time.Minute)), new(*stele.RemovedError))
				o.crash(m)
				o.start(m)
			}
			if r := m.node().Readiness(); !r.Ready() {
				err = fmt.Errorf("%s: %v", m.name, r)
				return false
			}
		}
		err = check()
		return err == nil
	})
	require.NoError(o, err)
}

// settle waits until the cluster can take the next fault.
func (o orchestrator) settle() {
	o.Helper()
	o.evictions.Wait()
	o.await(5*time.Minute+o.copyingTime(), func() error {
		if leaving := o.first().Decommissions(); len(leaving) > 0 {
			return fmt.Errorf("%v", leaving)
		}
		if err := o.checkVotes(); err != nil {
			return err
		}
		return o.checkCopies()
	})
}

// checkVotes returns an error unless the voters survive the loss of any machine or zone.
func (o orchestrator) checkVotes() error {
	var voters, live, largest int
	byZone := map[string]int{}
	for _, m := range o.first().Members() {
		if m.Seat != stele.SeatVoter {
			continue
		}
		voters++
		if slices.ContainsFunc(o.running(), func(r *machine) bool { return r.node().Status().Node == m.Node }) {
			live++
			byZone[m.Zone]++
			largest = max(largest, byZone[m.Zone])
		}
	}

	if o.zones == nil {
		largest = 1
	}
	if live-largest <= voters/2 {
		return fmt.Errorf("%d of %d voters run, in the zones %v", live, voters, byZone)
	}
	return nil
}

func (o orchestrator) checkAtRest() error {
	if n := len(o.first().Members()); n != len(o.all()) {
		return fmt.Errorf("%d members on %d machines", n, len(o.all()))
	}
	if problems, err := o.first().Problems(o.Context()); err != nil || len(problems) > 0 {
		return fmt.Errorf("problems: %+v, %v", problems, err)
	}
	if err := o.checkVotes(); err != nil {
		return err
	}
	return o.checkCopies()
}

func (o orchestrator) shuffled() []*machine {
	all := o.all()
	o.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func (o orchestrator) upTo(d time.Duration) time.Duration {
	return time.Duration(o.rng.Int64N(int64(d)))
}

// outage returns the length of a fault. Some last until the dead members have been removed.
func (o orchestrator) outage() time.Duration {
	if o.rng.IntN(5) == 0 {
		return 10*time.Minute + o.upTo(time.Minute)
	}
	return o.upTo(2 * time.Minute)
}

// scaleTo keeps a machine in every zone.
func (o orchestrator) scaleTo(n int) {
	if n > len(o.all()) {
		o.waitInSync(o.launch(n - len(o.all()))...)
		return
	}

	var spare []*machine
	kept := map[string]bool{}
	for _, m := range o.shuffled() {
		if kept[m.zone] {
			spare = append(spare, m)
		}
		kept[m.zone] = true
	}
	o.retire(spare[:len(o.all())-n]...)
}

// outlastProbation adds a machine, and returns while it gets its share.
func (o orchestrator) outlastProbation() {
	o.waitInSync(o.launch(1)...)
	virtual.Sleep(standing.Probation - o.upTo(20*time.Second))
}

// roll replaces the machines one at a time, and returns while the last is still stopping.
func (o orchestrator) roll() {
	for _, old := range o.shuffled() {
		o.replace(old)
	}
}

// replace starts a machine, and evicts old as soon as that is in sync.
func (o orchestrator) replace(old *machine) *machine {
	m := o.launchIn(old.zone)
	o.waitInSync(m)
	o.evict(old, o.upTo(5*time.Second), []time.Duration{0, shortGrace, o.upTo(shortGrace)}[o.rng.IntN(3)])
	return m
}

// badSurge starts many machines of a release that crashes, and deletes them.
func (o orchestrator) badSurge() {
	bad := o.launch(3 + o.rng.IntN(3))
	virtual.Sleep(10*time.Second + o.upTo(2*time.Minute))
	o.terminate(bad...)
	o.requireAvailable()
}

// badRollout rolls back a release that crashes after its first machine has replaced an old one.
func (o orchestrator) badRollout() {
	o.settle() // a release that has also received an earlier machine's copies can have a majority
	old := o.shuffled()
	first := o.replace(old[0])
	second := o.launchIn(old[1].zone)
	virtual.Sleep(o.upTo(2 * time.Minute))

	o.terminate(first, second)
	o.requireAvailable()
	o.waitInSync(o.launchIn(first.zone))
}

// requireAvailable follows faults that take no majority if nothing moves. So they must take none.
func (o orchestrator) requireAvailable() {
	o.Helper()
	o.requireWritable("bulk")
	o.requireWritable("orders")
	o.load.awaitProgress()
}

func (o orchestrator) blueGreen() {
	blue := o.all()
	var green []*machine
	for i := range 3 + o.rng.IntN(3) {
		zone := ""
		if o.zones != nil {
			zone = o.zones[i%len(o.zones)]
		}
		green = append(green, o.launchIn(zone))
	}

	o.waitInSync(green...)
	o.retire(blue...)
}

// kill terminates machines one after another, paced only by WaitInSync on each replacement.
func (o orchestrator) kill() {
	o.settle()
	for _, m := range o.shuffled()[:1+o.rng.IntN(3)] {
		o.terminate(m)
		o.waitInSync(o.launchIn(m.zone))
	}
}

func (o orchestrator) killJoining() {
	m := o.launch(1)[0]
	virtual.Sleep(o.upTo(4 * time.Second >> o.rng.IntN(8)))
	o.terminate(m)
	o.settle()
}

// shortGrace cuts a hand-over short. The machine is then replaced, or restarts with its disk.
func (o orchestrator) shortGrace() {
	o.settle()
	m := o.shuffled()[0]
	o.stop(o.upTo(20*time.Second>>o.rng.IntN(6)), m)
	if o.rng.IntN(2) == 0 {
		o.start(m)
		o.settle()
		return
	}

	o.terminate(m)
	o.waitInSync(o.launchIn(m.zone))
}

func (o orchestrator) rebootAll() {
	o.stop(o.upTo(time.Minute>>o.rng.IntN(5)), o.all()...)
	o.start(o.all()...)

	// A node lists no replica until it is ready, so settle would allow no time for copying.
	o.await(time.Minute, func() error { return nil })
	o.settle()
}

// zoneOutage takes a zone down, or a machine if there are no zones. It returns with its disks or without.
func (o orchestrator) zoneOutage() {
	o.settle()
	down := o.shuffled()[:1]
	if o.zones != nil {
		down = o.in(down[0].zone)
	}

	o.crash(down...)
	o.requireAvailable()
	virtual.Sleep(o.outage())
	o.requireAvailable()

	if o.rng.IntN(2) == 0 {
		o.start(down...)
		o.settle()
		return
	}
	o.terminate(down...)
	o.waitInSync(o.launch(len(down))...)
}

func (o orchestrator) networkSplit() {
	all := o.shuffled()
	o.split(all[:1+o.rng.IntN(len(all)/2)]...)
	virtual.Sleep(o.outage())
	o.net.HealAll()
	o.settle()
}
