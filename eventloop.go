package stele

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// pollInterval is how often to check for changes that have no signal: a replica that fails to
// open, and a leader that stops responding.
const pollInterval = time.Second

// eventLoop calls Config.Events. It is level-triggered: it compares the current state with the
// last reported one, so a slow callback causes no unbounded backlog.
//
//	raft loop ──recordStep──▶ latest of each group ─────┐
//	readiness, topics, replicas ────────────────────────┴▶ run ──▶ Events
//
// The fields after mu belong to run's goroutine.
type eventLoop struct {
	node      *Node
	events    Events
	wake      chan struct{}
	done      chan struct{} // closed when run has ended
	goroutine atomic.Uint64 // ID of the goroutine of the running callback

	calls      [numEvents]atomic.Uint64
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
	members   map[NodeID]Member              // as last reported
}

// groupState holds a raft group's latest leader and term, and the failure of its local replica,
// if any.
type groupState struct {
	term   storage.Term
	leader storage.ReplicaID
	failed error
}

// groupPlacement holds a raft group's partition and replica assignments.
type groupPlacement struct {
	TopicPartition
	replicas []metastore.Assignment
}

// event identifies a field of Events.
type event int

const (
	readinessChanged event = iota
	leaderChanged
	replicaFailed
	memberChanged
	membershipNoticed
	moveChanged
	damageChanged
	reclaimed
	quarantined
	reclaimRefused
	restored
	nodeFailed
	topicCreated
	topicDeleted
	topicRetired
	topicUndeleted
	peerFenced
	metadataSplit
	numEvents
)

// eventNames holds the field name of each event.
var eventNames = [numEvents]string{
	readinessChanged:  "ReadinessChanged",
	leaderChanged:     "LeaderChanged",
	replicaFailed:     "ReplicaFailed",
	memberChanged:     "MemberChanged",
	membershipNoticed: "MembershipNoticed",
	moveChanged:       "MoveChanged",
	damageChanged:     "DamageChanged",
	reclaimed:         "Reclaimed",
	quarantined:       "Quarantined",
	reclaimRefused:    "ReclaimRefused",
	restored:          "Restored",
	nodeFailed:        "NodeFailed",
	topicCreated:      "TopicCreated",
	topicDeleted:      "TopicDeleted",
	topicRetired:      "TopicRetired",
	topicUndeleted:    "TopicUndeleted",
	peerFenced:        "PeerFenced",
	metadataSplit:     "MetadataSplit",
}

// none reports whether no callback is set.
func (e *Events) none() bool {
	return e.ReadinessChanged == nil &&
		e.LeaderChanged == nil &&
		e.ReplicaFailed == nil &&
		e.MemberChanged == nil &&
		e.MembershipNoticed == nil &&
		e.MoveChanged == nil &&
		e.DamageChanged == nil &&
		e.Reclaimed == nil &&
		e.Quarantined == nil &&
		e.ReclaimRefused == nil &&
		e.Restored == nil &&
		e.NodeFailed == nil &&
		e.TopicCreated == nil &&
		e.TopicDeleted == nil &&
		e.TopicRetired == nil &&
		e.TopicUndeleted == nil &&
		e.PeerFenced == nil &&
		e.MetadataSplit == nil
}

func newEventLoop(n *Node) *eventLoop {
	l := &eventLoop{
		node:     n,
		events:   n.cfg.Events,
		wake:     make(chan struct{}, 1),
		done:     make(chan struct{}),
		topics:   map[storage.Incarnation]metastore.Topic{},
		groups:   map[raftlog.GroupID]groupPlacement{},
		leaders:  map[raftlog.GroupID]groupState{},
		failures: map[raftlog.GroupID]string{},
		members:  map[NodeID]Member{},
	}
	l.mu.pending = map[raftlog.GroupID]groupState{}
	return l
}

// stepHook returns the hook for the raft loop, or nil if no callback needs one.
func (l *eventLoop) stepHook() func(*raftlog.Core, *raftlog.Effects) {
	if l.events.LeaderChanged == nil && l.events.ReplicaFailed == nil {
		return nil
	}
	return l.recordStep
}

// recordStep records the latest status of a group.
func (l *eventLoop) recordStep(_ *raftlog.Core, e *raftlog.Effects) {
	s := e.Status
	if s == nil {
		return
	}

	l.mu.Lock()
	last, unreported := l.mu.pending[s.Group]
	next := groupState{s.Term, s.Leader, s.Failed}
	changed := last.leader != next.leader || last.term != next.term
	if unreported && last.leader != 0 && changed {
		l.superseded.Add(1)
	}
	if next.failed == nil {
		next.failed = last.failed // not reported yet
	}
	l.mu.pending[s.Group] = next
	l.mu.Unlock()

	notify.Wake(l.wake)
}

// setBaseline records the topics and members that exist at startup, which cause no events. It must be
// called before run can see them.
func (l *eventLoop) setBaseline(topics []Topic, members []Member) {
	for _, t := range topics {
		l.recordTopic(t)
	}
	for _, m := range members {
		m.Liveness.Stamp = 0
		m.Liveness.Newest = 0
		l.members[m.Node] = m
	}
}

// recordTopic records a topic and maps its raft groups to partitions.
func (l *eventLoop) recordTopic(t Topic) {
	last := l.topics[t.Incarnation].Partitions
	l.topics[t.Incarnation] = t
	if len(last) > 0 && len(t.Partitions) > 0 && &last[0] == &t.Partitions[0] {
		return // the same slice, so the placement has not changed
	}

	for _, p := range t.Partitions {
		replicas := p.Replicas
		if p.Target.Adds() {
			replicas = append(slices.Clone(replicas), p.Target.Add)
		}
		l.groups[p.Group] = groupPlacement{TopicPartition{Topic: t.Name, Partition: p.Index}, replicas}
	}
}

// start starts the loop if any callback is set.
func (l *eventLoop) start() {
	if l.events.none() {
		close(l.done)
		return
	}
	l.readiness = l.node.Readiness()
	go l.run()
}

// run reports events until the node is closed.
func (l *eventLoop) run() {
	defer close(l.done)
	timer := clock.System().NewTimer(pollInterval)
	defer timer.Stop()

	for l.node.ctx.Err() == nil {
		// Take the channels before reporting, so that a change during a callback starts another round.
		readiness, on := l.node.readiness()
		parts := l.node.parts.Load()
		var topics <-chan struct{}
		var changes uint64
		if parts != nil {
			changes, topics = parts.meta.Watch()
		}

		l.reportNode(readiness)
		if parts != nil {
			l.reportCluster(parts, changes)
		}

		var again <-chan time.Time
		if l.events.ReplicaFailed != nil || l.events.ReadinessChanged != nil || l.events.MemberChanged != nil {
			timer.Reset(pollInterval)
			again = timer.C()
		}
		select {
		case <-l.wake:
		case <-on.own:
		case <-on.leader:
		case <-on.caughtUp:
		case <-topics:
		case <-again:
		case <-l.node.ctx.Done():
		}
	}
}

func (l *eventLoop) reportNode(r Readiness) {
	if from := l.readiness; r.Code != from.Code && r.Code != Closed {
		l.readiness = r
		if f := l.events.ReadinessChanged; f != nil {
			l.call(readinessChanged, func() { f(ReadinessChange{from, r}) })
		}
	}

	if l.failed {
		return
	}
	if err := l.node.failure(); err != nil {
		l.failed = true
		if f := l.events.NodeFailed; f != nil {
			l.call(nodeFailed, func() { f(err) })
		}
	}
}

// reportCluster reports cluster events. Topics come first, so that a leader change always refers to
// a topic that has been reported.
func (l *eventLoop) reportCluster(p *parts, changes uint64) {
	l.mu.Lock()
	pending := l.mu.pending // read before the topics, so that an unknown group belongs to a deleted topic
	l.mu.pending = map[raftlog.GroupID]groupState{}
	l.mu.Unlock()

	if _, placed := l.groups[raftlog.MetadataGroup]; !placed || changes != l.changes {
		l.changes = changes
		l.placeMetadata(p.meta.Members())
	}

	l.reportTopics(l.changedTopics(p.meta))
	if l.events.MemberChanged != nil {
		l.reportMembers(l.node.members(p))
	}
	l.reportQueued()

	for _, id := range slices.Sorted(maps.Keys(pending)) {
		if at, ok := l.groups[id]; ok {
			l.reportGroup(id, at, pending[id])
		}
	}

	// A replica that cannot be opened takes no raft step, so recordStep never sees its failure.
	watchReplicas := l.events.ReplicaFailed != nil && p.host != nil && p.failure() == nil
	if watchReplicas && (len(l.failures) > 0 || p.topics.HasFailedReplicas()) {
		for _, s := range p.topics.Status() {
			l.reportFailure(s.Group, TopicPartition{Topic: s.Topic, Partition: s.Partition}, s.Err)
		}
	}
}

// changedTopics returns the topics that were deleted, and those that may have changed.
func (l *eventLoop) changedTopics(meta *metastore.Store) (gone, now []Topic) {
	deleted := map[storage.Incarnation]Topic{}
	if !l.following { // first call: the cursor has not seen the topics known at startup
		l.following = true
		deleted = maps.Clone(l.topics)
	}

	changes, _ := meta.TopicChanges(&l.cursor)
	for _, c := range changes {
		if c.New != nil {
			delete(deleted, c.Incarnation)
			now = append(now, *c.New)
		} else if c.Old != nil {
			deleted[c.Incarnation] = *c.Old
		}
	}
	return slices.Collect(maps.Values(deleted)), now
}

func (l *eventLoop) reportTopics(gone, now []Topic) {
	slices.SortFunc(gone, func(a, b Topic) int { return strings.Compare(a.Name, b.Name) })
	for _, t := range gone {
		l.forget(t)
		if f := l.events.TopicDeleted; f != nil && !unlisted(t) {
			l.call(topicDeleted, func() { f(t) })
		}
	}

	for _, t := range now {
		last, known := l.topics[t.Incarnation]
		l.recordTopic(t)
		if unlisted(t) {
			continue
		}
		if f := l.events.TopicCreated; (!known || unlisted(last)) && f != nil {
			l.call(topicCreated, func() { f(t) })
		}
		l.reportSoftDeletion(last, t)
	}
}

// reportSoftDeletion calls TopicUndeleted and TopicRetired for a topic whose last reported state was last.
func (l *eventLoop) reportSoftDeletion(last, t Topic) {
	was := isRetired(last.State)
	is := isRetired(t.State)

	// If the topic was undeleted and deleted again since the last report, report both, so that
	// every TopicRetired is followed by its end, even if the topic never became writable in
	// between.
	deletedAgain := was && is && last.Deletion.At != t.Deletion.At
	undeleted := t
	if deletedAgain {
		undeleted.State = TopicActive
		undeleted.Deletion = Deletion{Number: last.Deletion.Number}
	}

	if f := l.events.TopicUndeleted; f != nil && was && undeleted.State == TopicActive {
		l.call(topicUndeleted, func() { f(undeleted) })
	}
	if f := l.events.TopicRetired; f != nil && is && (!was || deletedAgain) {
		l.call(topicRetired, func() { f(t) })
	}
}

// isRetired reports whether s is a soft-deleted state, which includes an unfinished undeletion.
func isRetired(s TopicState) bool {
	return s == TopicRetiring || s == TopicRetired || s == TopicRestoring
}

func (l *eventLoop) forget(t Topic) {
	delete(l.topics, t.Incarnation)
	for _, p := range t.Partitions {
		delete(l.groups, p.Group)
		delete(l.leaders, p.Group)
		delete(l.failures, p.Group)
	}
}

func (l *eventLoop) placeMetadata(members []metastore.Member) {
	var at groupPlacement
	for _, m := range members {
		at.replicas = append(at.replicas, metastore.Assignment{Replica: m.Replica, Node: m.Node})
	}
	l.groups[raftlog.MetadataGroup] = at
}

func (l *eventLoop) reportMembers(now []Member) {
	gone := maps.Clone(l.members)
	for _, m := range now {
		// These change with heartbeats, which cause no event.
		m.Liveness.Stamp = 0
		m.Liveness.Newest = 0

		delete(gone, m.Node)
		if last := l.members[m.Node]; m != last {
			l.members[m.Node] = m
			l.call(memberChanged, func() { l.events.MemberChanged(MemberChange{From: last, To: m}) })
		}
	}

	for _, node := range slices.Sorted(maps.Keys(gone)) {
		delete(l.members, node)
		l.call(memberChanged, func() { l.events.MemberChanged(MemberChange{From: gone[node]}) })
	}
}

func (l *eventLoop) reportGroup(id raftlog.GroupID, at groupPlacement, n groupState) {
	if id != raftlog.MetadataGroup { // its failure is reported as NodeFailed
		l.reportFailure(id, at.TopicPartition, n.failed)
	}

	last := l.leaders[id]
	if n.leader == last.leader && (n.leader == 0 || n.term == last.term) {
		return
	}
	l.leaders[id] = n

	change := LeaderChange{TopicPartition: at.TopicPartition, Term: n.term}
	for _, r := range at.replicas {
		if r.Replica == n.leader {
			change.Leader = r.Node
		}
	}
	if f := l.events.LeaderChanged; f != nil {
		l.call(leaderChanged, func() { f(change) })
	}
}

func (l *eventLoop) reportFailure(id raftlog.GroupID, at TopicPartition, err error) {
	if err == nil {
		delete(l.failures, id)
		return
	}
	if l.failures[id] == err.Error() {
		return
	}

	l.failures[id] = err.Error()
	if f := l.events.ReplicaFailed; f != nil {
		l.call(replicaFailed, func() { f(ReplicaFailure{at, err}) })
	}
}

// call runs a callback, unless the node is closing.
func (l *eventLoop) call(e event, call func()) {
	if l.node.ctx.Err() != nil {
		return
	}

	l.calls[e].Add(1)
	now := clock.System().Now()
	l.busySince.Store(&now)
	defer l.busySince.Store(nil)

	var running sync.WaitGroup // a separate goroutine contains runtime.Goexit
	running.Go(func() { l.invoke(e, call) })
	running.Wait()
}

func (l *eventLoop) invoke(e event, call func()) {
	l.goroutine.Store(goroutineID())
	subject := problem.Subject{Worker: "callback Events." + eventNames[e]}
	defer func() {
		if r := recover(); r != nil {
			l.panics.Add(1)
			l.node.problems.Failed(problem.CallbackFailing, subject, "")
			l.node.log.Error("an Events callback panicked",
				zap.String("event", eventNames[e]),
				zap.Any("panic", r),
				zap.ByteString("stack", debug.Stack()))
		}
	}()
	call()
	l.node.problems.Succeeded(problem.CallbackFailing, subject)
}

// busy returns how long the current callback has been running, or 0.
func (l *eventLoop) busy() time.Duration {
	since := l.busySince.Load()
	if since == nil {
		return 0
	}
	return clock.System().Now().Sub(*since)
}

// wait waits for the loop to exit or ctx to end. It returns at once if called from a callback.
func (l *eventLoop) wait(ctx context.Context) error {
	if l.inside() || notify.Closed(l.done) {
		return nil
	}
	select {
	case <-l.done:
		return nil
	case <-ctx.Done():
		return raftlog.Retry(fmt.Errorf("stele: the node is closed, but an Events callback is still running: %w", ctx.Err()))
	}
}

// inside reports whether the caller is an Events callback.
func (l *eventLoop) inside() bool {
	id := goroutineID()
	return id != 0 && id == l.goroutine.Load()
}

// goroutineID returns the calling goroutine's ID, or 0 if it is unknown. Close must wait for a
// running callback unless that callback is its caller. The context cannot distinguish the two
// cases, because the host may pass any.
func goroutineID() uint64 {
	b := make([]byte, 64)
	b = bytes.TrimPrefix(b[:runtime.Stack(b, false)], []byte("goroutine "))
	digits, _, _ := bytes.Cut(b, []byte(" "))
	id, _ := strconv.ParseUint(string(digits), 10, 64)
	return id
}

// Events that cannot be derived from the current state wait in a bounded queue.

// maxQueuedEvents is the capacity of the event queue.
const maxQueuedEvents = 256

// queued returns a callback that queues a call of f without blocking, or nil if f is nil.
func queued[T any](l *eventLoop, e event, f func(T)) func(T) {
	if f == nil {
		return nil
	}
	return func(v T) { l.enqueue(func() { l.call(e, func() { f(v) }) }) }
}

// enqueue adds a callback to the queue. If the queue is full, it drops the oldest.
func (l *eventLoop) enqueue(callback func()) {
	l.mu.Lock()
	if len(l.mu.queue) >= maxQueuedEvents {
		l.mu.queue = slices.Delete(l.mu.queue, 0, 1)
		l.superseded.Add(1)
	}
	l.mu.queue = append(l.mu.queue, callback)
	l.mu.Unlock()

	notify.Wake(l.wake)
}

// reportQueued runs the queued callbacks.
func (l *eventLoop) reportQueued() {
	l.mu.Lock()
	queue := l.mu.queue
	l.mu.queue = nil
	l.mu.Unlock()

	for _, callback := range queue {
		callback()
	}
}
