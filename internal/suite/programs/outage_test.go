//go:build integration

package programs

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
)

var programsSkip = flag.String("programs.skip", "", "comma-separated probes to leave out of an outage, such as queue,restore")

func skipped(name string) bool { return slices.Contains(strings.Split(*programsSkip, ","), name) }

const (
	progressWithin = testcluster.ProgressWithin
	outageLasts    = 10 * time.Minute
	// faultsKnownAfter is how long placement may ignore a fault.
	faultsKnownAfter = time.Minute
)

// An outagePlan is what a seed fixes of an outage.
type outagePlan struct {
	founders, joiners int
	follower          int // has the long-lived reader; the last to be hit by a fault
	faults            []fault
	rebuildAfter      time.Duration
}

type faultKind string

const (
	deadNode    faultKind = "dead node"
	brokenLink  faultKind = "broken link"
	noDialing   faultKind = "undialable node"
	fullDisk    faultKind = "full disk"
	slowDisk    faultKind = "slow disk"
	gracePeriod faultKind = "grace period"
)

var faultKinds = []faultKind{deadNode, brokenLink, noDialing, fullDisk, slowDisk, gracePeriod}

type fault struct {
	kind       faultKind
	node, peer int
	// total selects the harsher form: no answer instead of a refusal, a cut in both
	// directions, a disk that takes no byte or never finishes a sync.
	total bool
	after time.Duration // since the previous fault
}

func (o *oracle) add(f fault) {
	switch f.kind {
	case deadNode:
		o.down = append(o.down, f.node)
	case brokenLink:
		o.cuts = append(o.cuts, link{f.node, f.peer})
	case noDialing:
		o.undialable = append(o.undialable, f.node)
	case fullDisk, slowDisk:
		o.badDisk = append(o.badDisk, f.node)
	}
}

// drawOutage draws up to four faults. Six consecutive seeds cover all kinds. Few plans
// take the metadata's majority, without which little is promised.
func drawOutage(seed uint64, rng *rand.Rand) outagePlan {
	first, keepsMetadata := faultKinds[seed%uint64(len(faultKinds))], rng.IntN(12) > 0
	for {
		p := outagePlan{founders: drawFrom(rng, 3, 3, 3, 4, 5), rebuildAfter: drawFrom(rng, time.Second, 20*time.Second, 2*time.Minute)}
		kinds := []faultKind{first}
		if first == deadNode && rng.IntN(3) > 0 {
			p.founders, kinds = 5, append(kinds, deadNode)
		}
		for range rng.IntN(3) {
			kinds = append(kinds, drawFrom(rng, deadNode, drawFrom(rng, faultKinds...), drawFrom(rng, faultKinds...)))
		}
		if slices.Contains(kinds, deadNode) {
			p.joiners = drawFrom(rng, 0, 1, 1, 2)
		}
		rng.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
		o, victims := oracle{nodes: p.founders}, rng.Perm(p.founders)
		p.follower = victims[p.founders-1]
		for k, kind := range kinds {
			f := fault{kind: kind, node: victims[k%p.founders], total: rng.IntN(2) == 0, after: drawFrom(rng, 0, shortOrLong(rng))}
			f.peer = (f.node + 1 + rng.IntN(p.founders-1)) % p.founders
			if kind == noDialing && rng.IntN(2) == 0 {
				p.joiners = max(p.joiners, 1)
				f.node = p.founders
			}
			o.add(f)
			p.faults = append(p.faults, f)
		}
		if o.available(raftGroup{voters: victims}) || !keepsMetadata && len(o.all(o.healthy)) > 0 {
			return p
		}
	}
}

// An outage is the part of a program that checks progress during faults.
type outage struct {
	outagePlan
	c      *testcluster.Cluster
	seed   uint64
	rng    *rand.Rand // for the test's goroutine
	app    *application
	client *stele.Node // runs the application too
	topics map[string]stele.TopicConfig
	ids    map[stele.NodeID]int
	faults oracle
	healed chan struct{}
	dials  sync.Map // addresses that cannot be dialed
	began  time.Time

	regained   []stele.TopicPartition // had no quorum until the healing; set for the probes that follow it
	relinkedAt time.Time              // when broken links were repaired; zero if none was
	regainedAt time.Time              // when those probes began

	mu       sync.Mutex
	script   []string
	failures map[string]int // by probe
	promised map[string]int // operations that had to succeed, by probe
}

// runOutage starts a cluster with an application that uses every feature, breaks parts of
// it and keeps them broken for ten minutes. Meanwhile, rounds of probes require each
// operation that the oracle promises to succeed in time, and replicas must be rebuilt.
// After healing nothing may be lost, also in a cluster restored from a backup.
func runOutage(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, math.MaxUint64-2))
	o := &outage{
		outagePlan: drawOutage(seed, rng), seed: seed, rng: rng,
		ids: map[stele.NodeID]int{}, failures: map[string]int{}, promised: map[string]int{},
	}
	opts := testcluster.Options{Nodes: o.founders, Seed: seed, Config: o.configure, DrawLoops: true, NoMetadataHashes: true}
	if *programsLog {
		opts.Logger = zaptest.NewLogger(t, zaptest.Level(zap.DebugLevel))
	}
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		o.c, o.began, o.healed, o.app = c, time.Now(), make(chan struct{}), newApplication()
		heal := sync.OnceFunc(o.heal)
		defer func() {
			heal()
			o.app.stop()
			if c.T.Failed() || testing.Verbose() && *programs == 1 {
				c.T.Logf("the outage of seed %d:\n%s\npromised: %v", seed, strings.Join(o.script, "\n"), o.promised)
			}
		}()
		o.setUp()
		o.probe(0)
		for _, f := range o.outagePlan.faults {
			c.Sleep(f.after)
			o.inject(f)
		}
		o.hold()
		if c.T.Failed() {
			o.dump()
			return
		}
		heal()
		o.recover()
		if !c.T.Failed() && !skipped("restore") {
			o.restore()
		}
	})
}

// Ticks and pings take most of the CPU time, so only some small clusters keep the default
// timing. The others get the time of one slow election on top of progressWithin.
const (
	slowTick          = 500 * time.Millisecond
	slowElectionTicks = 4
)

func (p *outagePlan) ticksSlowly(seed uint64) bool { return p.founders+p.joiners > 3 || seed%7 > 0 }

// limit returns the time for one operation.
func (o *outage) limit() time.Duration {
	if o.ticksSlowly(o.seed) {
		return progressWithin + 2*slowElectionTicks*slowTick
	}
	return progressWithin
}

// configure keeps the seed's storage settings.
func (o *outage) configure(cfg *stele.Config) {
	drawConfig(o.seed, cfg)
	cfg.Tick, cfg.ElectionTicks, cfg.HeartbeatTicks = slowTick, slowElectionTicks, 2
	if !o.ticksSlowly(o.seed) {
		cfg.Tick, cfg.ElectionTicks, cfg.HeartbeatTicks = 0, 0, 0
	}
	cfg.VerifyInterval, cfg.SweepInterval, cfg.MetadataCheckInterval, cfg.MaxOpenFiles = 0, 0, 0, 0
	cfg.JournalBytes = max(cfg.JournalBytes, 256<<10)
	cfg.NoRebalance, cfg.RebuildAfter, cfg.IngressBytes = false, o.rebuildAfter, 1<<20
	cfg.Transport = testcluster.Firewall{Transport: cfg.Transport, Blocked: &o.dials}
}

func (o *outage) note(format string, args ...any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.script = append(o.script, fmt.Sprintf("%8.1fs  ", time.Since(o.began).Seconds())+fmt.Sprintf(format, args...))
}

// fail fails the test. It reports only the first failures of each probe.
func (o *outage) fail(probe, format string, args ...any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.failures[probe]++
	if o.failures[probe] <= 2 {
		o.c.T.Errorf("seed %d at %.1fs: %s: %s", o.seed, time.Since(o.began).Seconds(), probe, fmt.Sprintf(format, args...))
	}
}

// must requires an operation to succeed within two minutes, in a cluster without faults.
func (o *outage) must(what string, op func(context.Context) error) {
	o.c.T.Helper()
	require.NoError(o.c.T, testcluster.Persist(2*time.Minute, op), "seed %d: %s", o.seed, what)
}

func (o *outage) setUp() {
	c := o.c
	o.note("%d founders, %d joiners, RebuildAfter %v; nodes count from 0", o.founders, o.joiners, o.rebuildAfter)
	// Nodes that start in the same instant tick together, as real ones do not. With four slow ticks to draw
	// from, over a quarter of their elections would be split, and three of those outlast silenceKnownAfter.
	for i := range o.founders {
		c.Start(i)
		c.Sleep(slowTick / 8)
	}
	c.WaitReady()
	c.Sleep(5 * time.Second) // the cluster's version is raised
	o.topics = drawTopics(o.rng, o.founders)
	for _, name := range slices.Sorted(maps.Keys(o.topics)) {
		if reserved.Is(name) {
			continue // install creates it
		}
		o.must("create "+name, func(ctx context.Context) error {
			_, err := c.Node(0).CreateTopic(ctx, name, o.topics[name])
			return err
		})
	}
	o.must("install the application", func(ctx context.Context) error { return install(ctx, c.Node(0)) })
	o.must("attach", func(ctx context.Context) error {
		return c.Node(0).Attach(ctx, "bookings", retiredTopic, stele.AttachConfig{})
	})
	for i := range o.founders {
		o.ids[c.Node(i).Status().Node] = i
		o.app.start(i, c.Node(i))
	}
	o.app.follow(c.Node(o.follower), "orders")
	o.startClient()
	for range o.joiners {
		o.faults.down = append(o.faults.down, c.Add())
	}
	o.faults.nodes = c.Size()
	c.Sleep(5 * time.Second)
}

func (o *outage) inject(f fault) {
	c, m := o.c, o.c.Member(f.node)
	if slices.Contains(o.faults.down, f.node) && f.node < o.founders && f.kind != gracePeriod {
		return
	}
	o.note("%s: node %d, peer %d, total %v", f.kind, f.node, f.peer, f.total)
	o.faults.add(f)

	// Such a node cannot store changes of the metadata.
	if f.total && (f.kind == fullDisk || f.kind == slowDisk) {
		o.faults.outdated = append(o.faults.outdated, outdatedNode{f.node, o.look().partitions})
	}

	switch f.kind {
	case deadNode:
		c.PowerLoss(f.node)
		if f.total {
			c.Isolate(f.node)
			c.Net.Cut(clientAddr, m.Addr)
		}
	case brokenLink:
		c.Net.Cut(m.Addr, c.Member(f.peer).Addr)
		if f.total {
			c.Net.Cut(c.Member(f.peer).Addr, m.Addr)
		}
	case noDialing:
		o.dials.Store(m.Addr, true)
		for i := 0; f.total && i < c.Size(); i++ {
			c.Net.Cut(c.Member(i).Addr, m.Addr+testcluster.BlockedSuffix)
		}
	case fullDisk:
		c.Fill(f.node, 64<<20)
		if f.total {
			m.FS.SetSize(1)
		}
	case slowDisk:
		delay := drawFrom(o.rng, 3*time.Second, 20*time.Second)
		if f.total {
			delay = time.Hour
		}
		m.FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				select {
				case <-time.After(delay):
				case <-o.healed:
				}
			}
			return nil
		})
	case gracePeriod:
		// The deletion stays unfinished if a partition has no majority.
		n := c.Node(pick(o.rng, o.faults.all(o.faults.healthy)))
		err := testcluster.Persist(progressWithin, func(ctx context.Context) error {
			return n.DeleteTopic(ctx, retiredTopic, stele.WithGrace(24*time.Hour))
		})
		o.note("    %v", err)
	}
}

// hold keeps the faults, lets the joiners in, and probes at growing intervals.
func (o *outage) hold() {
	began, first := time.Now(), o.look()
	var background sync.WaitGroup
	for round, at := range []time.Duration{0, 20 * time.Second, 70 * time.Second, 4 * time.Minute, outageLasts} {
		o.c.Sleep(max(0, at-time.Since(began)))
		switch round {
		case 1:
			o.join()
			o.hangHandlers()
		case 2:
			o.flood()
			o.backUpSlowly(&background)
		}
		o.probe(time.Since(began))
	}
	background.Wait()
	o.checkListed()
	last := o.look()
	actual := *last // a joiner may have got in although that was not promised
	actual.down = slices.DeleteFunc(slices.Clone(last.down), func(i int) bool { return i >= o.founders })
	if first.available(first.metadata) && !actual.available(last.metadata) {
		o.fail("placement", "the metadata lost their majority, from %+v to %+v", first.metadata, last.metadata)
	}
	for tp, g := range last.partitions {
		if was := first.partitions[tp]; first.available(was) && !actual.available(g) {
			o.fail("placement", "%v lost its majority, from %+v to %+v", tp, was, g)
		}
		if o.joiners > 0 && slices.Contains(last.undialable, o.founders) && slices.Contains(g.assigned, o.founders) {
			o.fail("placement", "%v has a replica on a joiner that was never reachable: %+v", tp, g)
		}
		if last.mustRebuild(first.partitions[tp]) {
			o.promised["rebuild"]++
		}
		if last.mustRebuild(g) {
			o.fail("rebuild", "%v is still on a dead node: %+v", tp, g)
		}
	}
}

// join starts the joiners. One that gets in runs the application.
func (o *outage) join() {
	for i := o.founders; i < o.c.Size(); i++ {
		o.c.Start(i)
	}
	for i := o.founders; i < o.c.Size(); i++ {
		now := o.look()
		now.down = slices.DeleteFunc(slices.Clone(now.down), func(j int) bool { return j == i })
		if !uses(i)(now) {
			continue
		}
		if err := testcluster.Persist(time.Minute, o.c.Node(i).WaitReady); err != nil {
			o.fail("join", "node %d: %v", i, err)
			continue
		}
		o.note("node %d has joined", i)
		o.faults.down = now.down
		o.app.start(i, o.c.Node(i))
	}
}

// look returns the oracle for the present faults and placement.
func (o *outage) look() *oracle {
	var newest *stele.Node
	var applied storage.Index
	for i := range o.c.Size() {
		if n := o.c.Node(i); n != nil && n.Internals().Parts.Meta != nil {
			if s := n.Internals().Parts.Meta.GroupStatus(); s.Applied >= applied {
				newest, applied = n, s.Applied
			}
		}
	}
	for _, m := range newest.Members() {
		for i := range o.c.Size() {
			if o.c.Member(i).Name == m.Name {
				o.ids[m.Node] = i
			}
		}
	}
	group := func(id storage.GroupID) raftGroup {
		conf := o.c.Conf(id)
		return raftGroup{voters: o.c.Hosts(id, conf.Voters), outgoing: o.c.Hosts(id, conf.VotersOutgoing)}
	}
	now := o.faults
	now.metadata, now.partitions = group(storage.MetadataGroup), map[stele.TopicPartition]raftGroup{}
	for _, t := range newest.Internals().Parts.Meta.Topics() {
		if !t.State.Kept() {
			continue
		}
		for _, p := range t.Partitions {
			g := group(p.Group)
			for _, a := range p.Replicas {
				g.assigned = append(g.assigned, o.ids[a.Node])
			}
			now.partitions[stele.TopicPartition{Topic: t.Name, Partition: p.Index}] = g
		}
	}
	return &now
}

// heal ends the faults, except that dead nodes stay down.
func (o *outage) heal() {
	o.note("all is healed")
	close(o.healed)
	o.app.release()
	o.dials.Clear()
	o.c.Net.HealAll()
	if len(o.faults.cuts)+len(o.faults.undialable) > 0 {
		o.relinkedAt = time.Now()
	}
	for i := range o.c.Size() {
		o.c.Member(i).FS.SetSize(0)
	}
}

// recover restarts the dead nodes, and requires every probe to succeed and all that was
// acknowledged to be processed.
func (o *outage) recover() {
	c, last := o.c, o.look()
	for tp, g := range last.partitions {
		if !last.available(g) {
			o.regained = append(o.regained, tp)
		}
	}
	o.note("these had no quorum: %v", o.regained)
	for i := range c.Size() {
		if c.Node(i) == nil {
			c.Start(i)
		}
	}
	c.WaitReady()
	for _, i := range o.faults.down {
		o.app.start(i, c.Node(i))
		if i == o.follower {
			o.app.follow(c.Node(i), "orders")
		}
	}
	o.faults = oracle{nodes: c.Size()}
	o.must("nothing is lost", func(ctx context.Context) error { return o.app.check(ctx, c.Node(0), o.app.acknowledged()) })
	o.regainedAt = time.Now()
	o.probe(0)
	o.regained = nil
}

// dump notes the state of the nodes and the moves.
func (o *outage) dump() {
	for i := range o.c.Size() {
		if n := o.c.Node(i); n != nil {
			s := n.Status()
			o.note("node %d is %v, %v; the metadata are led by %v", i, s.Node, s.Readiness, s.MetadataLeader)
			if s.Metadata.Role.IsLeader() {
				o.note("    members %+v", n.Members())
				for _, m := range n.Internals().Parts.Topics.Moves() {
					o.note("    %v moves from %v to %v since %v: %v, %s", m.TopicPartition, m.From, m.To, m.Started.Sub(o.began), m.Phase, m.Why)
				}
			}
		}
	}
}
