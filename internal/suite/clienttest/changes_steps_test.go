//go:build integration

package clienttest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
)

// affirmed and one turn an untrue result into an error.

func affirmed(ok bool, err error) error {
	if err == nil && !ok {
		return errors.New("the call reports that it changed nothing")
	}
	return err
}

func one(n int, err error) error { return affirmed(n == 1, err) }

// Topics.

func (w *trial) partition() stele.TopicPartition { return stele.TopicPartition{Topic: w.name} }
func (w *trial) exists() bool                    { return w.describe().State == metastore.TopicActive }
func (w *trial) write()                          { w.Write(w.name, 0, record("x")) }
func (w *trial) written() bool                   { return w.Text(w.name) == "x" }
func (w *trial) deleteTopic()                    { w.NoError(w.Current().DeleteTopic(w.Ctx, w.name)) }
func (w *trial) softDelete() {
	w.NoError(w.Current().DeleteTopic(w.Ctx, w.name, stele.WithGrace(time.Hour)))
}

func (w *trial) attach()        { w.NoError(w.Current().Attach(w.Ctx, w.name, w.key, stele.AttachConfig{})) }
func (w *trial) attached() bool { return len(must(w.Current().ListAttachments(w.Ctx, w.name))) > 0 }

// describe returns the zero Topic if there is none.
func (w *trial) describe() stele.Topic {
	meta := w.Current().Internals().Meta
	w.NoError(meta.Barrier(w.Ctx))
	t, _ := meta.Topic(w.name)
	return t
}

func (w *trial) recreate() {
	w.deleteTopic()
	w.createTopic()
}

func (w *trial) resetSettings() {
	must(w.Current().UpdateTopic(w.Ctx, w.name, func(c *stele.TopicConfig) {
		*c = stele.TopicConfig{Partitions: c.Partitions, Replicas: c.Replicas}
	}))
}

// producer reuses producers: a new one would bring the metadata up to date by registering.
func (w *trial) producer(n *stele.Node) *stele.Producer {
	if w.producers[n] == nil {
		w.producers[n] = must(n.NewProducer(stele.ProducerConfig{}))
	}
	return w.producers[n]
}

// claimName takes over a producer's name, as a new instance would.
func (w *trial) claimName() {
	w.claim.Name = w.key
	w.claim.Token[0]++
	w.claim.Holds = false
	w.False(w.nameTaken())
}

// nameTaken reports whether another producer has claimed the name since claimName.
func (w *trial) nameTaken() bool {
	_, epoch, err := w.Current().Internals().Meta.AllocateProducer(w.Ctx, w.claim)
	if errors.As(err, new(*metastore.ProducerFencedError)) {
		return true
	}

	w.claim.Held = must(epoch, err)
	w.claim.Holds = true
	return false
}

func (w *trial) openRival() {
	w.rival = must(w.Current().NewTransactor(w.Ctx, stele.TransactorConfig{Name: w.key}))
}

// Members.

func (w *trial) leader() string { return fmt.Sprint("node-", w.Leader(w.name, 0)) }

func (w *trial) holders() (names []string) {
	for _, r := range w.describe().Partitions[0].Replicas {
		m, _ := w.Current().Internals().Meta.Member(r.Node)
		names = append(names, m.Name)
	}
	return names
}

// follower returns a healthy one.
func (w *trial) follower() string {
	return slices.DeleteFunc(w.holders(), func(name string) bool { return name == w.leader() || name == w.Node(faultyMember).Name() })[0]
}

func (w *trial) chooseMove() {
	w.from = w.follower()
	for _, m := range w.Current().Members() {
		if !slices.Contains(w.holders(), m.Name) {
			w.to = m.Name
		}
	}
}

func (w *trial) awaitMove() {
	w.Until("the move has ended", func() bool { return w.describe().Partitions[0].Target == nil })
}

// decommission never finishes, because too few voters would remain.
func (w *trial) decommission(ctx context.Context, n *stele.Node) (*stele.Decommission, error) {
	return n.Decommission(ctx, "node-1", stele.DecommissionOptions{WhenPossible: true})
}

func (w *trial) drains() bool { return len(w.Current().Decommissions()) > 0 }
func (w *trial) cancelDrain() { w.NoError(must(w.decommission(w.Ctx, w.Current())).Cancel(w.Ctx)) }

// Groups.

func (w *trial) startGroup() {
	w.write()
	w.NoError(w.Current().ResetGroup(w.Ctx, w.key, w.name, stele.FromEnd()))
}

func (w *trial) join(n *stele.Node) *stele.Consumer {
	return must(n.NewConsumer(w.Ctx, stele.ConsumerConfig{Group: w.key, Topics: []string{w.name}}))
}

// consume commits the records, and stays in the group.
func (w *trial) consume() {
	c := w.join(w.Current())
	must(c.Poll(w.Ctx))
	w.NoError(c.Commit(w.Ctx))
}

// offset returns -1 if the group has none.
func (w *trial) offset() stele.Offset {
	g, err := w.Current().DescribeGroup(w.Ctx, w.key)
	if errors.Is(err, stele.ErrGroupNotFound) || len(must(g, err).Partitions) == 0 {
		return -1
	}
	return g.Partitions[0].Offset
}

// Queues.

func (w *trial) queue(n *stele.Node) *stele.Queue { return must(n.OpenQueue(w.Ctx, w.name, w.name)) }
func (w *trial) status() queue.Status             { return must(w.queue(w.Current()).Status(w.Ctx)) }

func (w *trial) hasQueue() bool  { return len(must(w.Current().ListQueues(w.Ctx, w.name))) > 0 }
func (w *trial) settled() bool   { return w.status().Depth == 0 }
func (w *trial) returned() bool  { return w.status().Leased == 0 }
func (w *trial) noLetters() bool { return must(w.queue(w.Current()).CountLetters(w.Ctx)) == 0 }

func (w *trial) pause()   { w.NoError(w.queue(w.Current()).Pause(w.Ctx)) }
func (w *trial) replay()  { w.NoError(w.queue(w.Current()).Replay(w.Ctx, stele.FromStart())) }
func (w *trial) receive() { must(w.queue(w.Current()).Receive(w.Ctx, 1)) }

func (w *trial) createQueue() {
	must(w.Current().CreateQueue(w.Ctx, w.name, w.name, stele.QueueConfig{}))
}

func (w *trial) queueTenantsJob() {
	must(w.Current().CreateQueue(w.Ctx, w.name, w.name, stele.QueueConfig{TenantHeader: "tenant"}))
	w.write()
}

func (w *trial) pauseTenant() { w.NoError(w.queue(w.Current()).PauseTenant(w.Ctx, "")) }
func (w *trial) tenantPaused() bool {
	return must(w.queue(w.Current()).Tenants(w.Ctx, "")).List[0].Paused
}

func (w *trial) leaseJob() {
	w.Create(w.key, w.topic)
	q := must(w.Current().CreateQueue(w.Ctx, w.name, w.name, stele.QueueConfig{DeadLetter: w.key}))
	w.write()
	w.job = must(q.Receive(w.Ctx, 1))[0]
}

func (w *trial) failJob() {
	w.leaseJob()
	w.NoError(w.queue(w.Current()).Reject(w.Ctx, w.job))
	w.Until("it is a dead letter", w.settled)
}

func (w *trial) extended() bool {
	for job, err := range w.queue(w.Current()).Jobs(w.Ctx, queue.JobLeased) {
		return time.Until(must(job, err).Until) > 30*time.Minute
	}
	return false
}

func anyLetter(queue.DeadLetter) bool { return true }

// Stores.

func (w *trial) keys(n *stele.Node) *kv.Store { return must(kv.Open(w.Ctx, n, "s", kv.Config{})) }

func (w *trial) renewed() *kv.Store { return must(kv.Open(w.Ctx, w.Current(), "renewed", kv.Config{})) }

func (w *trial) putOld() { w.rev = must(w.keys(w.Current()).Put(w.Ctx, w.key, []byte("old"))) }

func (w *trial) value() string {
	e, err := w.keys(w.Current()).Get(w.Ctx, w.key)
	if errors.Is(err, kv.ErrNotFound) {
		return ""
	}
	return string(must(e, err).Value)
}

var longLease = lease.Options{TTL: time.Hour}

func (w *trial) leases(n *stele.Node) *lease.Set {
	return must(lease.Open(w.Ctx, n, "s", lease.Config{}))
}

func (w *trial) acquire()     { must(w.leases(w.Current()).Acquire(w.Ctx, w.key, longLease)) }
func (w *trial) leased() bool { return errOf(w.leases(w.Current()).Holder(w.Ctx, w.key)) == nil }

// scheduler reuses handles: opening one would bring the metadata up to date.
func (w *trial) scheduler(n *stele.Node) *schedule.Scheduler {
	w.mu.Lock()
	s := w.schedulers[n]
	w.mu.Unlock()
	if s != nil {
		return s
	}

	s = must(schedule.Open(w.Ctx, n, "s", schedule.Config{}))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.schedulers[n] = s
	return s
}

func (w *trial) item(after time.Duration) schedule.Item {
	return schedule.Item{ID: w.key, Topic: w.name, After: after, Record: record("x")}
}

func (w *trial) schedule() { w.NoError(w.scheduler(w.Current()).Add(w.Ctx, w.item(time.Hour))) }

func (w *trial) scheduled() bool {
	_, found, err := w.scheduler(w.Current()).Get(w.Ctx, w.key)
	return must(found, err)
}

// A tally is a state machine that counts each command. Its log stays too short for a snapshot.
type tally map[string]int

func (m tally) Apply(e state.Entry) (int, error) {
	m[string(e.Command)]++
	return 0, nil
}

func (tally) Snapshot() (io.WriterTo, error) { return nil, errors.ErrUnsupported }
func (tally) Restore(io.Reader) error        { return errors.ErrUnsupported }

func (w *trial) machine(n *stele.Node) *state.Replica[int] {
	if w.machines[n] == nil {
		m := tally{}
		if w.machines == nil { // the healthy member is the first
			w.machines = map[*stele.Node]*state.Replica[int]{}
			w.counts = m
		}
		w.machines[n] = must(state.Open(w.Ctx, n, "s", m, state.Config{}))
	}
	return w.machines[n]
}

func (w *trial) proposed() (once bool) {
	w.NoError(w.machine(w.Current()).Read(w.Ctx, func() { once = w.counts[w.key] == 1 }))
	return once
}
