// Package eventloop calls the host's event callbacks. It is level-triggered: it compares the current
// state with the last reported one, so a slow callback causes no unbounded backlog.
//
//	raft loop ──StepHook──▶ latest of each group ──┐
//	readiness, topics, members, replicas ──────────┼▶ Loop ──▶ callbacks
//	other events ──Queued──▶ bounded queue ────────┘
//
// A [Loop] has one goroutine, from Start until its context ends. That runs each callback on another
// goroutine, and waits for it.
package eventloop

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// pollInterval is how often to check for changes that have no signal: a replica that fails to
// open, and a leader that stops responding.
const pollInterval = time.Second

// A Loop reports the events of one node. Its methods are safe for concurrent use, unless they say otherwise.
//
// The fields after mu belong to run's goroutine.
type Loop struct {
	ctx       context.Context // ends when the node is closed
	cfg       Config
	wake      chan struct{}
	done      chan struct{} // closed when run has ended; nil before Start
	goroutine atomic.Uint64 // ID of the goroutine of the running callback

	calls      [numKinds]atomic.Uint64
	panics     atomic.Uint64
	superseded atomic.Uint64             // events dropped in favor of newer ones
	busySince  atomic.Pointer[time.Time] // start of the running callback, or nil

	mu struct {
		sync.Mutex
		pending map[raftlog.GroupID]groupState
		queue   []func() // at most maxQueuedEvents
	}

	readiness Readiness
	failed    bool // NodeFailed was reported
	changes   uint64
	cursor    metastore.TopicCursor
	following bool // cursor has been used to read topic changes
	topics    map[storage.Incarnation]metastore.Topic
	groups    map[raftlog.GroupID]groupPlacement
	leaders   map[raftlog.GroupID]groupState // as last reported
	failures  map[raftlog.GroupID]string     // as last reported
	members   map[raftlog.NodeID]Member      // as last reported
}

// New returns a loop that calls nothing before Start, or after ctx has ended.
func New(ctx context.Context, cfg Config) *Loop {
	l := &Loop{
		ctx:      ctx,
		cfg:      cfg,
		wake:     make(chan struct{}, 1),
		topics:   map[storage.Incarnation]metastore.Topic{},
		groups:   map[raftlog.GroupID]groupPlacement{},
		leaders:  map[raftlog.GroupID]groupState{},
		failures: map[raftlog.GroupID]string{},
		members:  map[raftlog.NodeID]Member{},
	}
	l.mu.pending = map[raftlog.GroupID]groupState{}
	return l
}

// SetBaseline records the topics and members that exist at startup, which cause no events. It must be
// called before Config.Cluster returns them.
func (l *Loop) SetBaseline(topics []metastore.Topic, members []Member) {
	for _, t := range topics {
		l.recordTopic(t)
	}
	for _, m := range members {
		m.Liveness.Stamp = 0
		m.Liveness.Newest = 0
		l.members[m.Node] = m
	}
}

// Start starts the loop. It may be called once, before Wait. A node without callbacks need not call it.
func (l *Loop) Start() {
	l.done = make(chan struct{})
	l.readiness, _ = l.cfg.Readiness()
	go l.run()
}

// run reports events until the node is closed.
func (l *Loop) run() {
	defer close(l.done)
	timer := time.NewTimer(pollInterval)
	defer timer.Stop()

	for l.ctx.Err() == nil {
		// Take the channels before reporting, so that a change during a callback starts another round.
		readiness, on := l.cfg.Readiness()
		cluster := l.cfg.Cluster()
		var topics <-chan struct{}
		var changes uint64
		if cluster != nil {
			changes, topics = cluster.Meta.Watch()
		}

		l.reportNode(readiness)
		if cluster != nil {
			l.reportCluster(cluster, changes)
		}

		var again <-chan time.Time
		if l.cfg.On.ReplicaFailed != nil || l.cfg.On.ReadinessChanged != nil || l.cfg.On.MemberChanged != nil {
			timer.Reset(pollInterval)
			again = timer.C
		}
		select {
		case <-l.wake:
		case <-on[0]:
		case <-on[1]:
		case <-on[2]:
		case <-topics:
		case <-again:
		case <-l.ctx.Done():
		}
	}
}

func (l *Loop) reportNode(r Readiness) {
	if from := l.readiness; r.Code != from.Code && !r.Closed {
		l.readiness = r
		if f := l.cfg.On.ReadinessChanged; f != nil {
			l.call(ReadinessChanged, func() { f(Change[Readiness]{from, r}) })
		}
	}

	if l.failed {
		return
	}
	if err := l.cfg.Failure(); err != nil {
		l.failed = true
		if f := l.cfg.On.NodeFailed; f != nil {
			l.call(NodeFailed, func() { f(err) })
		}
	}
}

// reportCluster reports cluster events. Topics come first, so that a leader change always refers to
// a topic that has been reported.
func (l *Loop) reportCluster(c *Cluster, changes uint64) {
	l.mu.Lock()
	pending := l.mu.pending // read before the topics, so that an unknown group belongs to a deleted topic
	l.mu.pending = map[raftlog.GroupID]groupState{}
	l.mu.Unlock()

	if _, placed := l.groups[raftlog.MetadataGroup]; !placed || changes != l.changes {
		l.changes = changes
		l.placeMetadata(c.Meta.Members())
	}

	l.reportTopics(l.changedTopics(c.Meta))
	if l.cfg.On.MemberChanged != nil {
		l.reportMembers(c.Members())
	}
	l.reportQueued()

	for _, id := range slices.Sorted(maps.Keys(pending)) {
		if at, ok := l.groups[id]; ok {
			l.reportGroup(id, at, pending[id])
		}
	}

	// A replica that cannot be opened takes no raft step, so recordStep never sees its failure.
	watchReplicas := l.cfg.On.ReplicaFailed != nil && c.Hosting()
	if watchReplicas && (len(l.failures) > 0 || c.Topics.HasFailedReplicas()) {
		for _, s := range c.Topics.Status() {
			l.reportFailure(s.Group, record.TopicPartition{Topic: s.Topic, Partition: s.Partition}, s.Err)
		}
	}
}

func (l *Loop) reportMembers(now []Member) {
	gone := maps.Clone(l.members)
	for _, m := range now {
		// These change with heartbeats, which cause no event.
		m.Liveness.Stamp = 0
		m.Liveness.Newest = 0

		delete(gone, m.Node)
		if last := l.members[m.Node]; m != last {
			l.members[m.Node] = m
			l.call(MemberChanged, func() { l.cfg.On.MemberChanged(Change[Member]{From: last, To: m}) })
		}
	}

	for _, node := range slices.Sorted(maps.Keys(gone)) {
		delete(l.members, node)
		l.call(MemberChanged, func() { l.cfg.On.MemberChanged(Change[Member]{From: gone[node]}) })
	}
}

// Wait waits for the loop to exit or ctx to end. It returns at once if called from a callback.
func (l *Loop) Wait(ctx context.Context) error {
	if l.done == nil || l.Inside() || notify.Closed(l.done) {
		return nil
	}
	select {
	case <-l.done:
		return nil
	case <-ctx.Done():
		return raftlog.Retry(fmt.Errorf("stele: the node is closed, but an Events callback is still running: %w", ctx.Err()))
	}
}
