package stele

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/node/crashes"
	"github.com/stelelog/stele/internal/node/departure"
	"github.com/stelelog/stele/internal/node/disposal"
	"github.com/stelelog/stele/internal/node/insync"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

// closeTimeout is the time that Close gets from Shutdown, or after a signal. With default settings, the
// leadership transfers take at most 8 s.
const closeTimeout = 15 * time.Second

// Shutdown stops any node properly: it calls [Node.WaitToStop], and then [Node.Close]. A fixed member
// thus waits until its stop costs no majority, and a disposable one until it has handed over its
// replicas. A single node and a client do not wait. Stop your own work first, because calls that are
// still in progress at the end fail with ErrClosed.
//
// ctx limits the wait, which otherwise lasts for as long as another node is down. So give it a fresh
// deadline, also in a deferred call. If ctx is already canceled, as that of signal.NotifyContext is after
// a signal, only its deadline counts. To stop without waiting, call Close.
//
// The node is closed even if the wait fails. Close gets up to 15 seconds of its own, so that records are still
// delivered and leadership is transferred: set the deadline that much before the process would be killed.
//
// The error joins those of both calls. After an error on a disposable member, keep its disk if you can.
// Shutdown may be called again, but reports undelivered records only once. Close ends its wait, and Abort
// interrupts all of it.
func (n *Node) Shutdown(ctx context.Context) error {
	if err := checkContext(ctx, "Node.Shutdown"); err != nil {
		return err
	}

	// An earlier cancellation is the request to stop, and obeying it would skip the hand-over in every deploy.
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = withOnlyDeadline(ctx)
		defer cancel()
	}
	unfinished := n.WaitToStop(ctx)

	closing, cancelClose := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancelClose()
	return errors.Join(unfinished, n.deliverAndClose(closing))
}

// withoutRecall returns a context that ends with ctx, except when this node interrupts the handlers of its queues.
// A handler that stops its node with its own context would otherwise cancel that very stop.
func (n *Node) withoutRecall(ctx context.Context) (context.Context, context.CancelFunc) {
	// Only a handler's context has the node's Stop as a key.
	p := n.parts.Load()
	if p == nil || ctx.Err() != nil || ctx.Value(p.topics.Internals().Stop()) == nil {
		return ctx, func() {}
	}

	kept, cancel := withOnlyDeadline(ctx)
	unbind := context.AfterFunc(ctx, func() {
		if p.topics.Internals().Stop().Reason() == nil && errors.Is(ctx.Err(), context.Canceled) {
			cancel()
		}
	})
	return kept, func() {
		unbind()
		cancel()
	}
}

func withOnlyDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(ctx), deadline)
	}
	return context.WithCancel(context.WithoutCancel(ctx))
}

// A StopPlan describes what would lose its quorum of caught-up replicas if a node stopped now.
type StopPlan struct {
	Name string
	Node NodeID
	// Metadata reports whether the metadata group would lose its quorum.
	Metadata bool
	// Partitions lists the node's partitions that would lose their quorum, including the
	// internal ones of consumer groups and transactions. A partition with one or two replicas
	// always would.
	Partitions []TopicPartition
}

// Safe reports whether the node can stop without taking anything offline.
func (p StopPlan) Safe() bool { return !p.Metadata && len(p.Partitions) == 0 }

// String summarizes the plan in a sentence.
func (p StopPlan) String() string {
	var offline []string
	if p.Metadata {
		offline = append(offline, "the metadata")
	}
	if len(p.Partitions) > 0 {
		offline = append(offline, fmt.Sprintf("%d partition(s) (%s)", len(p.Partitions), departure.FormatPartitions(p.Partitions)))
	}

	if p.Safe() {
		return p.Name + " can stop"
	}
	return fmt.Sprintf("stopping %s would leave %s without a caught-up majority", p.Name, strings.Join(offline, " and "))
}

// PlanStop reports whether the named node, which may be this one, can stop now, and what it
// would take offline. It queries all members, and counts one that is stopping, is not ready or does
// not respond as down. Before it reports that stopping is unsafe, it gives replicas at least two
// election timeouts to catch up. PlanStop reserves nothing: callers must take turns to stop
// nodes, or use [Node.WaitToStop].
//
// The error is a *NoMemberError, or has the outcome Retry, as when the metadata has no leader.
// Do not stop the node after an error.
func (n *Node) PlanStop(ctx context.Context, name string) (StopPlan, error) {
	p, m, err := n.findMember(ctx, "Node.PlanStop", name)
	if err != nil {
		return StopPlan{}, err
	}

	var outage insync.Outage
	err = n.whileOpen(ctx, p, func(ctx context.Context) (err error) {
		if outage, err = insync.PlanStop(ctx, p.view(), m.Node, n.statusSource(), n.catchUpTime()); err != nil {
			return raftlog.Retry(fmt.Errorf("stele: plan the stop of %s: %w", name, err))
		}
		return nil
	})
	if err != nil {
		return StopPlan{}, err
	}
	return stopPlan(m.Name, m.Node, outage), nil
}

func stopPlan(name string, node NodeID, outage insync.Outage) StopPlan {
	plan := StopPlan{Name: name, Node: node, Metadata: outage.Metadata}
	for _, at := range outage.Partitions {
		plan.Partitions = append(plan.Partitions, TopicPartition{Topic: at.Topic.Name, Partition: at.Index})
	}
	return plan
}

// WaitToStop waits until this node can stop without costing the metadata or a partition its
// caught-up majority. The node serves meanwhile. Call it on SIGTERM, before Close, if the
// orchestrator may stop one node while another is down. Nodes that wait at the same time take
// turns. Once it has returned nil the others no longer count on this node, so it must be closed.
//
// It does not wait for what waiting cannot save: a group with one or two voters, a group that
// has already lost its majority, or a cluster in which all running members wait to stop. It needs
// no quorum, and returns nil at once on a client and on a node that has not joined, has failed, is
// closed or has no network.
//
// The problem stop_waiting and the log say what a stop would take offline, and which members the node
// waits for. If ctx ends first, the error says so too, and has the outcome Retry.
//
// With Config.Disposable, a member instead hands over what other members can take, and decommissions
// itself once three would stay, or as many as a topic has replicas. WaitToStop then returns nil only when the node
// has been removed and nothing depends on its disk. If ctx ends or the node fails first, the error
// says what is left and has the outcome Unknown: the hand-over goes on until the node is closed,
// and a restart with the same directory cancels it.
//
// In a cluster with one or two voters, it is enough that one member stays. A disposable member without a
// replica, vote or backlog waits for no replacement. WaitToStop returns nil as soon as its removal is
// certain, which takes five seconds only if [Node.ReadyHandler] must first warn a load balancer. It also
// returns nil if such a node is not ready, and after 15 seconds, but only if the live voters would keep their
// majority without one of them: the node may have been given a vote that it does not know of.
//
// A node that is made disposable, and stopped before it has delivered its earlier Accept backlog,
// leaves as if an operator had decommissioned it.
func (n *Node) WaitToStop(ctx context.Context) error {
	if err := checkContext(ctx, "Node.WaitToStop"); err != nil {
		return err
	}
	p := n.parts.Load()
	switch {
	case n.client != nil, n.hasNoNetwork():
		return nil
	case n.cfg.Disposable && n.ids().Node != 0: // its disk can hold replicas before its components are open
		return n.handOver(ctx)
	case p == nil || n.ended() != nil:
		return nil
	}

	waiting := n.problems.Track(problem.TurnWaiting)
	defer waiting.End()

	err := n.whileOpen(ctx, p, func(ctx context.Context) error {
		source := n.statusSource()
		why := "the other members have not been checked yet"
		warnAt := time.Now().Add(2 * n.catchUpTime())
		err := n.turn.Wait(ctx, p.view, source, n.catchUpTime(), func(cost insync.Outage, awaited []string) {
			why = fmt.Sprintf("%v; it waits for %s", stopPlan(n.Name(), source.Node, cost), strings.Join(awaited, ", "))
			waiting.Fail(problem.Subject{}, errors.New(why))
			if now := time.Now(); now.After(warnAt) {
				warnAt = now.Add(time.Minute)
				n.cfg.Logger.Warn("waiting to stop", zap.String("reason", why))
			}
		})
		if err != nil {
			return raftlog.Retry(fmt.Errorf("stele: %s: %w", why, err))
		}
		return nil
	})

	if n.ended() != nil {
		return nil // a node that has closed or failed meanwhile is part of no majority
	}
	return err
}

// announceStop makes the cluster evacuate a disposable node, which stays a member until handOver.
func (n *Node) announceStop() { n.stopping.Store(n.cfg.Disposable) }

// handOver is WaitToStop for a disposable member. It returns nil only once nothing depends on its disk.
func (n *Node) handOver(ctx context.Context) error {
	ctx, cancel := n.withoutRecall(ctx)
	defer cancel()
	n.announceStop()

	return disposal.HandOver{
		Name:     n.Name(),
		Problems: n.problems,
		Logger:   n.log,
		Changed:  n.changed,
		Ended:    n.ended,
		Removed:  n.wasRemoved,
		Depart:   n.requestDeparture,
		Empty:    n.holdsNothing,
		Spared:   n.isSpared,
		Leaving:  n.isLeaving,
		Unready: func() string {
			if r := n.Readiness(); !r.Ready() {
				return r.String()
			}
			return ""
		},
	}.Wait(ctx)
}

// holdsNothing reports whether a member that stops is known to have no replica, vote or backlog.
func (n *Node) holdsNothing() bool {
	p := n.parts.Load()
	return p != nil && p.disposal.Empty()
}

// isSpared reports whether this member holds nothing, and the cluster needs no vote that it may have got unawares.
func (n *Node) isSpared() bool {
	p := n.parts.Load()
	return p != nil && p.disposal.Empty() && p.disposal.Spared()
}

// isLeaving reports whether this node's departure can no longer be canceled.
func (n *Node) isLeaving() bool {
	p := n.parts.Load()
	if p == nil {
		return false
	}

	self, _ := p.meta.Member(n.ids().Node)
	return self.Liveness.Leaving()
}

// requestDeparture tells the agent to leave. It describes how far the decommission is, or why it has not begun.
func (n *Node) requestDeparture() (state string, begun bool) {
	p := n.parts.Load()
	if p == nil {
		return n.notMemberReason(), false
	}

	if p.disposal.Empty() { // nothing else would delay its stop
		p.gate.SkipNeedlessNotice()
	}
	p.disposal.Stop()

	if self, ok := p.meta.Member(n.ids().Node); ok && self.Liveness.Draining() {
		at, err := p.progress(self)
		if err != nil {
			return "it is draining: " + err.Error(), true
		}
		return at.String(), true
	}

	if err := p.disposal.Obstacle(); err != nil {
		return err.Error(), false
	}
	return "the cluster has not confirmed its departure", false
}

// warnOfSkippedHandOver logs what a disposable member still holds when it is closed.
func (n *Node) warnOfSkippedHandOver() {
	self := n.ids().Node
	if !n.cfg.Disposable || self == 0 || n.wasRemoved() || n.hasNoNetwork() || n.isSpared() {
		return
	}

	var held []zap.Field // unknown until the metadata is open
	if p := n.parts.Load(); p != nil {
		if replicas, _, err := p.meta.Load(self); err == nil {
			held = append(held, zap.Uint64("replicas", replicas))
		}
		for _, m := range n.members(p) {
			if m.Node == self {
				held = append(held, zap.Stringer("seat", m.Seat))
			}
		}
	}
	n.log.Warn("closing a disposable member that has not handed over; keep its disk if you can, "+
		"and stop such members with Node.Shutdown or -stop-wait", held...)
}

// Close shuts the node down gracefully, and releases all resources. Prefer [Node.Shutdown], which first waits
// until the others can spare the node. A disposable member that is only closed logs what it leaves behind.
//
// Close takes these steps. Each but the last gets at most half of the time that ctx has left.
//
//  1. The handlers of queues are interrupted, and their jobs are returned, in at most two seconds. From now on,
//     the workers take no jobs, and no failure of a handler counts as an attempt.
//  2. Producers refuse new records, and get up to five seconds to deliver those that they hold. Their
//     callbacks do not delay that. To allow more time, close the producers first.
//  3. If the stop would cost a majority while another member has running handlers, pending records or records
//     that a consumer has not committed, Close waits up to three seconds for that member. Members that close
//     together thus finish short jobs. For longer ones, use Shutdown.
//  4. It tries once to transfer each leadership. Calls in progress then fail with ErrClosed.
//
// If ctx is already canceled, as that of signal.NotifyContext is after a signal, Close instead takes up to
// 15 seconds, or until the deadline of ctx if that is sooner. To stop at once, call [Node.Abort].
//
// If records may not have been delivered, the error gives their number and has the outcome Unknown. It also
// has any failure that [Producer.Close] would return for a producer that is still open.
//
// A node that has started an archiver has a last point written after the third step, in at most six
// seconds. If its stop leaves no majority, the other members hold back their writes from that point on. If the
// archive may still lack writes, the first call returns an error with the outcome Unknown.
//
// Close waits for host code only until ctx ends, and then returns an error that matches
// ctx.Err(). If an Events function or ProduceAsync callback is blocked, the node is closed
// regardless; both may call Close themselves. If other host code is blocked, such as the logger
// or Trace, shutdown continues in the background and the directory stays locked until that code
// returns.
//
// Close is idempotent. A later call waits again and returns the result of the shutdown. Once a call
// has closed the node, later calls leave out the failures of producers. After Abort it does nothing.
//
// Close gives up within about 250 ms of the end of ctx. It always waits for a hung disk sync, because the
// directory must stay locked until the sync returns, and for the callbacks of ServerTLS and ClientTLS. It waits
// for at most 100 ms for a connection, and never for Validate or the Propagator. Abort
// waits for blocked host code without a limit, except for connections.
func (n *Node) Close(ctx context.Context) error {
	if err := checkContext(ctx, "Node.Close"); err != nil {
		return err
	}

	// An earlier cancellation is the request to stop, and obeying it would turn every such stop into a crash.
	if errors.Is(ctx.Err(), context.Canceled) {
		uncanceled, release := withOnlyDeadline(ctx)
		defer release()

		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(uncanceled, closeTimeout)
		defer cancel()
	}

	if n.aborted.Load() { // as after a crash, only the producers know what they have lost
		return n.closeNow(ctx)
	}
	return n.deliverAndClose(ctx)
}

// deliverAndClose lets the workers return their jobs and the host's producers deliver their records, and then closes the node.
func (n *Node) deliverAndClose(ctx context.Context) error {
	p := n.parts.Load()
	if p == nil || n.lossReported.Load() { // it has had no producer, or is closed
		return n.closeNow(ctx)
	}
	topics := p.topics.Internals()

	ctx, release := n.withoutRecall(ctx)
	defer release()

	// A job often ends with a write, and would be repeated if the producers refused that.
	topics.Stop().Begin()
	n.recallJobs(ctx, p)

	delivering, cancel := n.stepOfClose(ctx)
	defer cancel()
	defer time.AfterFunc(producer.DeliveryTimeout, cancel).Stop()
	topics.FinishProducers(delivering)

	err := n.closeNow(ctx)       // it fails the records that are left
	if notify.Closed(n.closed) { // otherwise more may fail, and a later call has the full count
		n.lossReported.Store(true)
	}

	lost := topics.Undelivered()
	if lost != nil && err != nil { // an error has only one outcome
		err = wire.WithoutOutcome(err)
	}
	return errors.Join(lost, err)
}

// stepOfClose returns a context that leaves half of the time of ctx for the later steps of Close. Abort ends it.
func (n *Node) stepOfClose(ctx context.Context) (context.Context, context.CancelFunc) {
	var cancel context.CancelFunc
	if deadline, ok := ctx.Deadline(); ok {
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
	} else {
		ctx, cancel = context.WithCancel(ctx)
	}

	unbind := context.AfterFunc(n.ctx, cancel)
	return ctx, func() {
		unbind()
		cancel()
	}
}

// closeNow is Close after the delivery.
func (n *Node) closeNow(ctx context.Context) error {
	n.writeLastPoint(ctx)
	n.orderly.Store(true)
	n.beginShutdown(ctx, func(p *parts) error {
		p.topics.Internals().Env().Time.EndRest(ctx) // or the idle time would count as an outage
		defer n.checkArchived(p)
		return p.host.Close(ctx)
	})
	if err := n.guard.Wait(ctx, n.closed); err != nil {
		return raftlog.Retry(fmt.Errorf("stele: the node is still closing: %w", err))
	}
	return errors.Join(n.result, n.takeUnarchived(), n.awaitCallbacks(ctx))
}

// Abort stops the node like a crash, without transferring leadership or flushing. It returns
// when the node has stopped. It is idempotent, and interrupts a Close in progress.
func (n *Node) Abort() {
	n.aborted.Store(true)

	abort := func(p *parts) error {
		p.aborted.Store(true)
		p.host.Abort()
		return nil
	}
	if p := n.parts.Load(); p != nil && p.host != nil && n.isClosed() {
		_ = abort(p) // interrupts the leadership transfers of a running Close
	}

	noTime, cancel := context.WithCancel(context.Background())
	cancel()
	n.beginShutdown(noTime, abort)
	n.cancel() // interrupts a running Close that returns jobs
	<-n.closed
	_ = n.awaitCallbacks(context.Background())
}

// awaitCallbacks waits, after shutdown, for the Events functions and ProduceAsync callbacks
// that still run. Called from an Events function, it does not wait: a ProduceAsync callback
// that also closes the node would be waiting for that function.
func (n *Node) awaitCallbacks(ctx context.Context) (err error) {
	if p := n.parts.Load(); p != nil && !n.events.Inside() {
		err = p.topics.Shutdown(ctx)
	}
	return errors.Join(err, n.events.Wait(ctx))
}

// beginShutdown starts the shutdown, once. n.closed is closed when it is complete.
// ctx limits the time in which jobs are returned, and the wait for busy members.
func (n *Node) beginShutdown(ctx context.Context, endHost func(*parts) error) {
	if p := n.parts.Load(); p != nil {
		p.topics.Internals().Stop().Begin() // before a handler can see ErrClosed
	}

	n.mu.Lock()
	first := !n.mu.closed
	n.mu.closed = true
	n.mu.Unlock()

	if first {
		go func() {
			defer close(n.closed)
			n.endWork(ctx)
			n.result = n.shutdown(endHost)
		}()
	}
}

// endWork returns the node's jobs, and then waits for the busy members that need it. Only the first call waits for
// those. The node must close afterwards.
func (n *Node) endWork(ctx context.Context) {
	p := n.parts.Load()
	if p == nil {
		return
	}

	p.topics.Internals().Stop().Begin()
	n.recallJobs(ctx, p)
	if !n.workEnded.Swap(true) {
		n.awaitBusyMembers(ctx, p)
	}
}

// recallJobs lets the workers of queues return their jobs. It leaves time for the leadership transfers.
func (n *Node) recallJobs(ctx context.Context, p *parts) {
	if ctx.Err() != nil {
		return
	}

	ctx, cancel := n.stepOfClose(ctx)
	defer cancel()
	p.topics.Internals().Stop().Recall(ctx)
}

// awaitBusyMembers keeps the node's replicas running for a moment, if other members need them to finish their work.
func (n *Node) awaitBusyMembers(ctx context.Context, p *parts) {
	if ctx.Err() != nil || n.client != nil || n.failure() != nil {
		return
	}

	ctx, cancel := n.stepOfClose(ctx)
	defer cancel()
	insync.AwaitBusy(ctx, p.view(), n.ids().Node, n.askBrief)
}

// activity returns what another member's awaitBusyMembers needs to know of this node.
func (n *Node) activity(p *parts) status.Activity {
	topics := p.topics.Internals()
	working := topics.Stop().Holding() || topics.Delivering() || p.groups.Busy()
	ended := n.workEnded.Load()
	return status.Activity{Busy: working && !ended, Closing: ended || n.isClosed()}
}

// shutdown stops the node and releases its resources. endHost closes or aborts the raft host.
func (n *Node) shutdown(endHost func(*parts) error) error {
	// Wait for the background tasks first: bootstrapOrJoin may still be opening components.
	n.cancel()
	n.running.Wait()
	n.signalChange()
	n.unregisterMetrics()
	if n.orderly.Load() {
		n.warnOfSkippedHandOver()
	}

	var errs []error
	if p := n.parts.Load(); p != nil {
		if p.host != nil {
			errs = append(errs, endHost(p))
		}
		_ = p.topics.Shutdown(n.ctx) // n.ctx has ended, so this does not wait; awaitCallbacks does
		if !p.aborted.Load() {
			n.net.AnnounceClose()
		}
		errs = append(errs, n.net.Close(), p.meta.Close())
	} else {
		errs = append(errs, n.net.Close())
	}

	if n.store != nil {
		if n.orderly.Load() {
			_ = crashes.Stop(n.store.Internals().FS, n.store.Dir()) // at worst, this stop counts as a crash
		}
		errs = append(errs, n.store.Close())
	}
	return errors.Join(errs...)
}
