package stele

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/node/peers"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// startMemberTasks starts a member's background tasks, which run until the node closes. If a task learns
// that the node was removed, the node fails.
//
//	prober        checks the links to other members; the leader records impairments
//	steward       controls membership while this node leads the metadata
//	disposal      begins and cancels the decommissions of disposable members
//	heartbeater   sends heartbeats to the metadata leader
//	promoter      requests promotion to voter, unless this node is an observer
//	joiner        locates the cluster after a loss of contact
//	followMembers tracks the members' addresses
//	leaderless    measures the time without a metadata leader
//	seed          applies Config.InitialState
//	watchFailure  interrupts all calls when the node is removed or fails
func (n *Node) startMemberTasks(p *parts, place membership.Joined, joined bool) {
	id := n.store.Identity()
	request := membership.MemberRequest{
		Node:   place.Node,
		Nonce:  id.Nonce,
		Addr:   n.Addr(),
		Newest: metastore.NewestOf(n.cfg.MaxVersion),
	}
	leader := n.toLeader(p, place)
	log := n.log.Named("membership")

	run := func(f func(context.Context) error) {
		n.running.Go(func() {
			var removed *membership.RemovedError
			if err := f(n.ctx); errors.As(err, &removed) {
				p.host.Retire() // raft does not notify a replica of its removal from a group
				n.fail(err)
			}
		})
	}

	n.running.Go(func() { n.net.Probe(n.ctx) })
	n.running.Go(func() { n.net.RecordImpairments(n.ctx) })
	n.running.Go(func() { p.disposal.Run(n.ctx) })
	n.running.Go(func() { p.briefs.Run(n.ctx) })
	run(p.steward.Run)

	heartbeater := membership.NewHeartbeater(membership.HeartbeaterConfig{ToLeader: leader, Says: request, Logger: log})
	n.heartbeater.Store(heartbeater)
	run(heartbeater.Run)

	if !n.cfg.Observer {
		run(membership.NewPromoter(membership.PromoterConfig{
			ToLeader: leader,
			Says:     request,
			Replica:  place.Replica,
			Logger:   log,
			Every:    n.membershipInterval(),
			Conf:     func() raftlog.ConfState { return p.meta.GroupStatus().Conf },
		}).Run)
	}

	joiner := n.joiner(p)
	n.memberJoiner.Store(joiner)
	run(func(ctx context.Context) error { return joiner.Run(ctx, joined) })

	run(func(ctx context.Context) error { return n.followMembers(ctx, p, place.Node) })
	run(func(ctx context.Context) error { return n.leaderless.watch(ctx, p.meta.Leader) })
	run(func(ctx context.Context) error { return n.seed(ctx, p.meta) })
	n.running.Go(func() { n.watchFailure(p) })
}

// watchFailure waits until the node is removed, is fenced or fails, and then ends the
// lifetime that all calls share, with that reason.
func (n *Node) watchFailure(p *parts) {
	for n.ctx.Err() == nil {
		_, on := n.readiness()
		if err := n.failure(); err != nil {
			p.meta.Interrupt(err)
			p.topics.Internals().Fail(err)
			return
		}
		on.wait(nil, n.ctx.Done())
	}
}

// whileOpen runs call, and interrupts it if the node closes, is removed or fails.
func (n *Node) whileOpen(ctx context.Context, p *parts, call func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)()
	defer context.AfterFunc(p.topics.Internals().Env().Life, cancel)()

	err := call(ctx)
	if err == nil || OutcomeOf(err) == OutcomeRefused {
		return err
	}

	// If the node has ended, report that as the cause, but keep the outcome of the call.
	ended := n.ended()
	switch {
	case ended == nil:
		return err
	case OutcomeOf(err) == OutcomeRetry:
		return raftlog.Retry(ended)
	}
	return raftlog.Unknown(ended)
}

// ended returns nil unless the node is closed, removed or failed. The error matches ErrClosed,
// and the cause of a removal or failure.
func (n *Node) ended() error {
	if err := n.failure(); err != nil {
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	if n.ctx.Err() != nil {
		return ErrClosed
	}
	return nil
}

func (n *Node) toLeader(p *parts, place membership.Joined) membership.ToLeader {
	return membership.ToLeader{
		Self:   place.Node,
		Leader: p.meta.Leader,
		Here:   p.steward.HandleCall,
		Caller: n.net,
		Clock:  n.clock,
	}
}

// joiner returns a Joiner for the configured addresses. For a member it also uses the known
// members' addresses. p is nil if the node is not a member yet.
func (n *Node) joiner(p *parts) *membership.Joiner { return membership.NewJoiner(n.joinerConfig(p)) }

func (n *Node) joinerConfig(p *parts) membership.JoinerConfig {
	cfg := membership.JoinerConfig{
		Name:         n.cfg.Name,
		Nonce:        n.store.Identity().Nonce,
		Addr:         n.Addr(),
		Newest:       metastore.NewestOf(n.cfg.MaxVersion),
		Observer:     n.cfg.Observer,
		Disposable:   n.cfg.Disposable,
		SegmentBytes: n.cfg.SegmentBytes,
		Peers:        n.cfg.joinPeers(),
		Known:        func() []string { return n.discovery.Recent(n.ctx) },
		Caller:       joinCaller{n},
		CheckAddr:    n.cfg.checkAddr,
		Reached:      n.net.Reach,
		Every:        n.membershipInterval(),
		Clock:        n.clock,
		Logger:       n.log.Named("membership"),
	}

	if p != nil {
		cfg.Leader = p.meta.Leader
		cfg.Out = func() bool { return p.meta.GroupStatus().Role == raftlog.RoleRemoved || n.addressesChanged(p) }
		cfg.Known = func() []string { return append(n.net.Addrs(), n.discovery.Recent(n.ctx)...) }
	}
	return cfg
}

// addressesChanged reports whether a starting node is configured with addresses that differ from
// those in its metadata. Either may be stale, so the node contacts both at once, which tells the
// other members where this node is.
func (n *Node) addressesChanged(p *parts) bool {
	if p.meta.AppliedCaughtUp() {
		return false
	}

	for _, m := range p.meta.Members() {
		addr, configured := n.cfg.addrOf(m.Name)
		if m.Name == n.cfg.Name {
			addr = n.Addr()
			configured = true
		}
		if configured && addr != m.Addr {
			return true
		}
	}
	return false
}

// joinCaller counts join requests.
type joinCaller struct{ n *Node }

func (c joinCaller) CallAddr(ctx context.Context, addr, method string, req []byte) ([]byte, error) {
	c.n.joinRequests.Add(1)
	return c.n.net.CallAddr(ctx, addr, method, req)
}

// leaderless measures the total time for which this node has known no metadata leader.
type leaderless struct {
	mu    sync.Mutex
	spent time.Duration
	since time.Time // start of the current period without a leader, or zero
}

func (l *leaderless) total() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.since.IsZero() {
		return l.spent
	}
	return l.spent + clock.System().Now().Sub(l.since)
}

func (l *leaderless) note(none bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := clock.System().Now()
	switch {
	case none && l.since.IsZero():
		l.since = now
	case !none && !l.since.IsZero():
		l.spent = l.spent + now.Sub(l.since)
		l.since = time.Time{}
	}
}

// watch measures until ctx ends.
func (l *leaderless) watch(ctx context.Context, leader func() (raftlog.NodeID, <-chan struct{})) error {
	for {
		node, changed := leader()
		l.note(node == 0)
		select {
		case <-changed:
		case <-ctx.Done():
			l.note(false)
			return ctx.Err()
		}
	}
}

func (n *Node) stewardConfig(p *parts, place membership.Joined) membership.StewardConfig {
	return membership.StewardConfig{
		Place:   place,
		Nonce:   n.store.Identity().Nonce,
		Newest:  metastore.NewestOf(n.cfg.MaxVersion),
		Meta:    peers.Admitter{Store: p.meta, Net: n.net},
		Group:   metaGroup{p.meta},
		Caller:  n.net,
		Backlog: p.backlog(place.Node),
		Clock:   n.clock,
		Logger:  n.log.Named("membership"),
		Tick:    n.cfg.Tick,
		Every:   n.membershipInterval(),
		Random:  func(b []byte) { _, _ = rand.Read(b) }, // crypto/rand.Read never fails
		Rules: n.membershipRules(membership.Rules{
			CallTimeout:    min(n.cfg.CallTimeout, defaultCallTimeout), // an unreachable learner must time out before it can be promoted
			CaughtUpWithin: max(5*time.Second, 2*n.cfg.Tick),           // raft measures this in ticks
		}),
		OnEvent:   queued(n.events, membershipNoticed, n.cfg.Events.MembershipNoticed),
		Stuck:     p.moveBlock,
		Standings: p.briefs.Standings,
		Problems:  n.problems,
		Addr:      func(node raftlog.NodeID) string { addr, _ := n.net.Addr(node); return addr },
		Out:       func() bool { return p.meta.GroupStatus().Role == raftlog.RoleRemoved || n.wasRemoved() },
	}
}

// wasRemoved reports whether the node has been notified of its removal.
func (n *Node) wasRemoved() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	var removed *RemovedError
	return errors.As(n.mu.failed, &removed)
}

// metaGroup forwards to the current metadata raft group, which is replaced when the node
// installs a snapshot.
type metaGroup struct{ meta *metastore.Store }

func (g metaGroup) Status() raftlog.Status { return g.meta.GroupStatus() }

func (g metaGroup) ChangeMembers(ctx context.Context, c raftlog.Change) error {
	return g.meta.Group().ChangeMembers(ctx, c)
}

func (g metaGroup) Resign(ctx context.Context, successors ...raftlog.ReplicaID) error {
	return g.meta.Group().Resign(ctx, successors...)
}

func (g metaGroup) TransferLeadership(ctx context.Context, to raftlog.ReplicaID) error {
	return g.meta.Group().TransferLeadership(ctx, to)
}

// followMembers applies membership changes to the network's address book and to whether producers
// accept records, until ctx ends.
func (n *Node) followMembers(ctx context.Context, p *parts, self NodeID) error {
	meta := p.meta
	for {
		_, changed := meta.Watch()
		if members := meta.Members(); len(members) > 0 {
			n.net.SetMembers(members)
			n.net.LearnPlanTag(meta.Recoveries(), n.identity)
		}
		p.gate.update(meta, p.topics, self)

		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// seed proposes Config.InitialState. Only the first proposal in the cluster takes effect.
func (n *Node) seed(ctx context.Context, meta *metastore.Store) error {
	if len(n.cfg.InitialState.Settings)+len(n.cfg.InitialState.Topics) == 0 {
		return nil
	}
	select {
	case <-meta.CaughtUp():
	case <-ctx.Done():
		return ctx.Err()
	}

	for {
		_, changed := meta.Watch()
		seeded, err := meta.Seed(ctx, n.cfg.InitialState)
		switch {
		case err == nil:
			if seeded {
				n.log.Info("created the cluster's initial state")
			}
			return nil
		case !errors.Is(err, raftlog.ErrRefused):
			n.log.Debug("cannot create the cluster's initial state; retrying", zap.Error(err))
		default:
			n.log.Error("cannot create the cluster's initial state", zap.Error(err))
			return err
		}

		if clock.Sleep(ctx, clock.System(), seedRetryDelay, changed) != nil || ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// seedRetryDelay is the delay before a failed proposal of Config.InitialState is retried, unless
// the metadata changes sooner.
const seedRetryDelay = time.Second
