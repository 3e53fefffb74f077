//go:build integration

package programs

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

var programsWorkloads = flag.String("programs.workloads", "", "comma-separated workloads to run instead of those that the seed draws")

// A workload uses one feature from every node during a program and records a history.
type workload interface {
	// topics returns the topics to create. The first one receives the input.
	topics() []workloadTopic
	// prepare runs once the topics exist. It is repeated after an error.
	prepare(ctx context.Context, n *stele.Node) error
	// write adds input until the client stops writing.
	write(c *client)
	// consume processes input until the client stops.
	consume(c *client)
	// check compares the history with what the cluster stores. It is called after
	// writing has stopped, and repeated until it returns nil.
	check(ctx context.Context, n *stele.Node) error
}

type workloadTopic struct {
	name string
	cfg  stele.TopicConfig
}

var workloads = map[string]func(*trial) workload{
	"acks":       newAcksWorkload,
	"bank":       newBankWorkload,
	"compaction": newCompactionWorkload,
	"controls":   newControlsWorkload,
	"dedup":      newDedupWorkload,
	"fanout":     newFanoutWorkload,
	"group":      newGroupWorkload,
	"ingress":    newIngressWorkload,
	"kv":         newKVWorkload,
	"lease":      newLeaseWorkload,
	"mailer":     newMailerWorkload,
	"postponed":  newPostponedWorkload,
	"schedule":   newScheduleWorkload,
	"state":      newStateWorkload,
	"queue":      newQueueWorkload,
	"recurring":  newRecurringWorkload,
	"retry":      newRetryWorkload,
	"transform":  newTransformWorkload,
	"txn":        newTxnWorkload,
}

// drawWorkloads returns the names of a program's workloads. From seed 1 on, each half as
// many seeds as there are workloads, rounded up, cover all of them.
func drawWorkloads(seed uint64) []string {
	if *programsWorkloads != "" {
		return strings.Split(*programsWorkloads, ",")
	}
	names := slices.Sorted(maps.Keys(workloads))
	half := uint64(len(names)+1) / 2
	rng := rand.New(rand.NewPCG((seed-1)/half, math.MaxUint64-1))
	rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return append(names, names[0])[2*(seed%half):][:2]
}

// Any two workloads may run in one cluster.
func TestWorkloadsShareNoTopic(t *testing.T) {
	owners := map[string]string{"orders": "the ledger"}
	for name, build := range workloads {
		for _, topic := range build(&trial{p: &program{rng: rand.New(rand.NewPCG(1, 1))}}).topics() {
			require.Empty(t, owners[topic.name], "%s uses %q", name, topic.name)
			owners[topic.name] = name
		}
	}
}

// A trial is a workload on one incarnation of its topics. The next trial uses the same
// names for topics, groups, queues and transactors, and must see nothing of this one.
type trial struct {
	workload
	p         *program
	name      string
	stage     trialStage
	successor bool // of an earlier trial

	life, writing     context.Context
	stop, stopWriting context.CancelFunc
	writers, others   sync.WaitGroup

	mu        sync.Mutex // guards the workload's history
	clock     atomic.Int64
	completed atomic.Int64 // operations that show progress
}

type trialStage int

const (
	trialDeleting trialStage = iota // the previous trial's topics
	trialCreating
	trialRunning
)

func (p *program) newTrial(name string, stage trialStage) *trial {
	r := &trial{p: p, name: name, stage: stage, successor: stage == trialDeleting}
	r.workload = workloads[name](r)
	r.reopen()
	return r
}

func (r *trial) reopen() {
	r.life, r.stop = context.WithCancel(context.Background())
	r.writing, r.stopWriting = context.WithCancel(r.life)
}

func (r *trial) end() {
	r.stop()
	r.writers.Wait()
	r.others.Wait()
}

// A moment orders the events of a trial, including those at the same virtual time.
type moment int64

// never is later than every event.
const never moment = math.MaxInt64

func (r *trial) now() moment { return moment(r.clock.Add(1)) }

// record changes the history.
func (r *trial) record(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// inspect runs a checker on the history.
func (r *trial) inspect(f func() error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return f()
}

// advance brings the trial closer to running, and returns nil once it runs.
func (r *trial) advance(n *stele.Node) error {
	ctx, cancel := context.WithTimeout(r.life, callWithin)
	defer cancel()
	if r.stage == trialDeleting {
		for _, t := range r.topics() {
			if err := n.DeleteTopic(ctx, t.name); err != nil && !errors.Is(err, stele.ErrTopicNotFound) {
				return err
			}
		}
		r.stage = trialCreating
	}
	if r.stage == trialCreating {
		for _, t := range r.topics() {
			if reserved.Is(t.name) {
				continue // prepare creates it
			}
			if _, err := n.CreateTopic(ctx, t.name, t.cfg); err != nil && !errors.Is(err, stele.ErrTopicExists) {
				return err
			}
		}
		if err := r.prepare(ctx, n); err != nil {
			return err
		}
		r.stage = trialRunning
		for _, i := range r.p.members(r.p.runs) {
			r.startClients(i)
		}
	}
	return nil
}

func (r *trial) startClients(i int) {
	if r.stage != trialRunning {
		return
	}
	writer, consumer := r.newClient(r.writing, i), r.newClient(r.life, i)
	r.writers.Go(func() { r.write(writer) })
	r.others.Go(func() { r.consume(consumer) })
}

// A client is one goroutine of a workload, in one process of a member.
type client struct {
	*trial
	ctx    context.Context
	member int
	disk   disk
	fs     *simfs.FS
	node   *stele.Node
	id     string // unique in the program
	rng    *rand.Rand
	count  int
}

func (r *trial) newClient(ctx context.Context, i int) *client {
	p := r.p
	p.clients++
	return &client{
		trial: r, ctx: ctx, member: i, disk: p.diskOf(i), fs: p.c.Member(i).FS, node: p.c.Node(i),
		id: fmt.Sprintf("%s#%d", p.name(i), p.clients), rng: rand.New(rand.NewPCG(p.seed, 1<<32+p.clients)),
	}
}

// unique returns a new string.
func (c *client) unique() string {
	c.count++
	return fmt.Sprintf("%s.%d", c.id, c.count)
}

func (c *client) alive() bool {
	code := c.node.Readiness().Code
	return c.ctx.Err() == nil && code != stele.Closed && code != stele.Removed
}

// failedOnDiskError reports whether the node has failed, and the program gave it a reason to.
func (c *client) failedOnDiskError() bool {
	return c.node.Readiness().Code == stele.Failed && c.p.cues.hasFailed(c.fs)
}

// sleep waits for a random time below d and reports whether the client may go on.
func (c *client) sleep(d time.Duration) bool {
	c.p.bursts.think(c.ctx, time.Duration(c.rng.Int64N(int64(d))))
	return c.alive()
}

// think is like sleep, but also waits for the end of a quiet stretch.
func (c *client) think(d time.Duration) bool {
	c.sleep(d)
	c.p.l.AwaitResume(c.ctx)
	return c.alive()
}

// call runs one operation with a time limit.
func (c *client) call(f func(context.Context) error, refusals ...error) error {
	ctx, cancel := context.WithTimeout(c.ctx, callWithin)
	defer cancel()
	return c.vet(f(ctx), refusals...)
}

// vet returns err. It fails the test if err has no outcome or is an unexpected refusal.
func (c *client) vet(err error, refusals ...error) error {
	expected := slices.ContainsFunc(refusals, func(e error) bool { return errors.Is(err, e) })
	if err != nil && !expected && !errors.Is(err, stele.ErrRetry) && !errors.Is(err, stele.ErrOutcomeUnknown) && c.alive() {
		c.p.c.T.Errorf("seed %d: %s, %s: unexpected error: %v", c.p.seed, c.name, c.id, err)
	}
	return err
}

// An effect is what a client knows about the result of an operation.
type effect string

const (
	happened effect = "happened"
	possible effect = "possible"
	excluded effect = "excluded"
)

// effectOf interprets an operation's result. One that arrives after the disk image of a
// crash was taken shows nothing.
func (c *client) effectOf(err error) effect {
	e := possible
	if c.node.Readiness().Code != stele.Closed {
		c.p.c.Acked(c.member, func() {
			if err == nil {
				e = happened
			} else if stele.OutcomeOf(err) != stele.OutcomeUnknown {
				e = excluded
			}
		})
	}
	if e == happened {
		c.p.cues.acknowledged(c.name, c.fs)
	}
	return e
}

// partition returns a random partition of a topic among those that the node knows.
func (c *client) partition(topic string) uint32 {
	for _, t := range c.node.Topics() {
		if t.Name == topic && len(t.Partitions) > 0 {
			return c.rng.Uint32N(uint32(len(t.Partitions)))
		}
	}
	return 0
}

// catchUp waits until the node knows the trial's topics rather than their predecessors.
func (c *client) catchUp() bool {
	return c.open(func(ctx context.Context) error { _, err := c.node.ListTopics(ctx); return err })
}

// advanceTrials tries once to start the trials that do not run, and says why one does not.
func (p *program) advanceTrials() (why string) {
	for _, r := range p.trials {
		if at := p.helper(-1); r.stage != trialRunning && at >= 0 {
			if err := r.advance(p.c.Node(at)); err != nil {
				why = fmt.Sprintf("%s: %v", r.name, err)
				p.outcome(r.name, err)
			}
		}
	}
	return why
}

func (p *program) running() (all []*trial) {
	for _, r := range p.trials {
		if r.stage == trialRunning {
			all = append(all, r)
		}
	}
	return all
}

func (p *program) hasTrial() bool { return len(p.running()) > 0 }

// recreate replaces a workload's topics with new ones of the same names, up to three
// times and often while a member is down.
//
// Property: I4, G3, X6
func (p *program) recreate() {
	at := slices.Index(p.trials, drawFrom(p.rng, p.running()...))
	if p.mayFail() && p.rng.IntN(2) == 0 {
		p.fail(p.c.PowerLoss, "loses power")
	}
	p.recreated = true
	for range drawFrom(p.rng, 1, 1, 2, 3) {
		old := p.trials[at]
		p.note("    those of %s", old.name)
		old.end()
		p.trials[at] = p.newTrial(old.name, trialDeleting)
		p.advanceTrials()
		p.c.Sleep(writeEvery)
	}
}

// resize adds a partition to a workload's input topic, or changes its replica count.
func (p *program) resize() {
	t, at := drawFrom(p.rng, p.running()...).topics()[0], p.helper(-1)
	if at < 0 {
		return
	}
	ctx, cancel := context.WithTimeout(p.c.T.Context(), callWithin)
	defer cancel()
	var err error
	if n := len(p.members(p.stays)); n > 3 && p.rng.IntN(2) == 0 {
		replicas := 3 + p.rng.Uint32N(uint32(min(n, 5)-2))
		p.note("    %s to %d replicas, asked at %s", t.name, replicas, p.name(at))
		p.resized[t.name] = true
		_, err = p.c.Node(at).SetReplicas(ctx, t.name, replicas)
	} else if !t.cfg.Compact && !reserved.Is(t.name) {
		total := t.cfg.Partitions + 1 + p.rng.Uint32N(2)
		p.note("    %s to %d partitions, asked at %s", t.name, total, p.name(at))
		_, err = p.c.Node(at).AddPartitions(ctx, t.name, total)
	}
	p.outcome("resize", err)
}

// restoreReplicas returns resized topics to three replicas, so that members can leave.
func (p *program) restoreReplicas() {
	for _, name := range slices.Sorted(maps.Keys(p.resized)) {
		p.insist("three replicas of "+name, func(ctx context.Context, n *stele.Node) error {
			_, err := n.SetReplicas(ctx, name, 3)
			return err
		})
	}
}

// insist repeats a call, through members that stay, until it succeeds. It waits out the hold of
// a backup, such as a base of the archive whose node has crashed.
func (p *program) insist(what string, call func(context.Context, *stele.Node) error) {
	p.c.T.Helper()
	const limit, backupHold = 3 * time.Minute, 5 * time.Minute // the latter is documented at backup.Write
	held := false
	try := func() string {
		ctx, cancel := context.WithTimeout(p.c.T.Context(), callWithin)
		defer cancel()
		at := pick(p.rng, p.members(func(i int) bool { return p.well(i) && p.stays(i) }))
		err := call(ctx, p.c.Node(at))
		held = errors.Is(err, stele.ErrRecordsHeld) && strings.Contains(err.Error(), "backup begun")
		if err != nil {
			return fmt.Sprintf("at %s: %v", p.name(at), err)
		}
		return ""
	}
	p.await(limit, what, func() string {
		why := try()
		if !held {
			return why
		}
		return ""
	})
	if held {
		p.await(backupHold+time.Minute, what, try)
	}
}

// checkTrials requires progress from every workload in the healed cluster, and then
// checks its history.
func (p *program) checkTrials() {
	const enough = 10
	before := map[*trial]int64{}
	for _, r := range p.trials {
		before[r] = r.completed.Load()
	}
	for _, r := range p.trials {
		p.await(3*time.Minute, r.name+" makes progress", func() string {
			if n := r.completed.Load() - before[r]; n < enough {
				return fmt.Sprintf("%d operations", n)
			}
			return ""
		})
	}
	for _, r := range p.trials {
		r.stopWriting()
		r.writers.Wait()
	}
	p.c.Sleep(5 * time.Second) // for requests in flight
	for _, r := range p.trials {
		p.insist("the history of "+r.name+" is valid", r.check)
		r.end()
		p.c.T.Logf("%s: %d operations", r.name, r.completed.Load())
	}
}

// setQuiet begins or ends a stretch without input, in which idle raft groups sleep.
func (p *program) setQuiet(quiet bool) {
	if quiet == p.quiet {
		return
	}
	p.note("quiet: %v", quiet)
	p.quiet = quiet
	if quiet {
		p.l.Pause()
		p.c.Sleep(20 * time.Second)
	} else {
		p.l.Resume()
	}
}
