// Package insync decides when a rolling restart may continue. A [Check] follows one
// node until it is in sync, [PlanStop] finds what stopping a node would take offline, and a
// [Turn] waits until that is nothing.
package insync

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// A View is the metadata after a linearizable read.
type View struct {
	Members []metastore.Member
	Conf    raftlog.ConfState // of the metadata group
	Topics  []metastore.Topic // including system topics
}

// A Partition is a partition of a topic.
type Partition struct {
	Topic *metastore.Topic
	*metastore.Partition
}

func (p Partition) String() string { return fmt.Sprintf("%s/%d", p.Topic.Name, p.Index) }

// partitions yields the partitions whose records must be kept.
func (v View) partitions(yield func(Partition) bool) {
	for i := range v.Topics {
		t := &v.Topics[i]
		for k := 0; k < len(t.Partitions) && t.State.Kept(); k++ {
			if !yield(Partition{t, &t.Partitions[k]}) {
				return
			}
		}
	}
}

// duties returns what the node self still has to take over or, if there is nothing, the
// partitions in which it must catch up.
//
// A partition whose majority is on dead or replaced nodes is ignored. It cannot catch up,
// and waiting for it would keep the node from serving the others.
func duties(v View, self raftlog.NodeID) (own []Partition, missing string) {
	i := slices.IndexFunc(v.Members, func(m metastore.Member) bool { return m.Node == self })
	if i < 0 {
		return nil, "it is not a member"
	}
	me := v.Members[i]

	alive := map[raftlog.NodeID]bool{}
	replaced := map[raftlog.NodeID]bool{}
	for _, m := range v.Members {
		replaced[m.Node] = m.Name == me.Name && m.Node < self
		alive[m.Node] = m.Node == self || (!m.Liveness.Dead && !replaced[m.Node])
		if replaced[m.Node] && membership.SeatOf(v.Conf, m.Replica) == membership.SeatVoter && !me.Liveness.Observer {
			missing = "it has not taken over its predecessor's vote on the metadata"
		}
	}

	missing = cmp.Or(missing, missingVote(v, me))

	var inherited []Partition
	for p := range v.partitions {
		switch {
		case count(p.Replicas, func(n raftlog.NodeID) bool { return alive[n] }) <= len(p.Replicas)/2:
		case count(p.Replicas, func(n raftlog.NodeID) bool { return replaced[n] }) > 0:
			inherited = append(inherited, p)
		case count(p.Replicas, func(n raftlog.NodeID) bool { return n == self }) > 0:
			own = append(own, p)
		}
	}

	if len(inherited) > 0 {
		missing = fmt.Sprintf("it has not taken over %d replica(s) of its predecessor, such as %v", len(inherited), inherited[0])
	}
	if missing != "" {
		return nil, missing
	}
	return own, ""
}

// missingVote returns the change of votes for which me must wait, or "". It asks the leader's own rules.
func missingVote(v View, me metastore.Member) string {
	f := membership.Outline(membership.Rules{}, 0, v.Members, v.Conf, 0, func(raftlog.NodeID) uint64 { return 0 })

	mayVote := !me.Liveness.Observer && !me.Liveness.Draining()
	p := membership.Promote(f, me.Node, me.Nonce)
	if mayVote && p.Status != membership.StatusVoter && p.Why != membership.DeferredStandby {
		return "it has no vote on the metadata yet"
	}

	// The next machine may be terminated as soon as this one is in sync.
	if c := membership.Standby(f); c != nil {
		for _, m := range v.Members {
			if m.Liveness.Dead && m.Liveness.Disposable && slices.Contains(c.Learners, m.Replica) {
				return "the dead member " + m.Name + " still has a vote on the metadata"
			}
		}
	}
	return ""
}

// missingRebuilds describes the replicas of silent disposable members that can be rebuilt, or returns "".
func missingRebuilds(v View, responds func(raftlog.NodeID) bool) string {
	var waiting []Partition
	for p := range v.partitions {
		var lost, spare bool
		for _, m := range v.Members {
			holds := slices.ContainsFunc(p.Replicas, func(a metastore.Assignment) bool { return a.Node == m.Node })
			lost = lost || (holds && m.Liveness.Disposable && !responds(m.Node))
			spare = spare || (!holds && m.Liveness.TakesReplicas() && responds(m.Node))
		}

		if lost && spare && count(p.Replicas, responds) > len(p.Replicas)/2 {
			waiting = append(waiting, p)
		}
	}

	if len(waiting) == 0 {
		return ""
	}
	return fmt.Sprintf("%d replica(s) of silent disposable members have not been rebuilt, such as %v", len(waiting), waiting[0])
}

func count(replicas []metastore.Assignment, f func(raftlog.NodeID) bool) (n int) {
	for _, a := range replicas {
		if f(a.Node) {
			n++
		}
	}
	return n
}

const (
	pause       = 250 * time.Millisecond // between attempts
	readsAtOnce = 512
)

// Config connects a Check to its node.
type Config struct {
	// View returns the node's id and the metadata, or why the node is not ready.
	View func(context.Context) (raftlog.NodeID, View, error)
	// ReadIndex waits until the local replica has applied all that was committed before
	// the call.
	ReadIndex func(ctx context.Context, topic raftlog.Incarnation, partition uint32) error
	// Within is the time that ReadIndex may take on a replica that has caught up. Unlike
	// a comparison of offsets, this can hold under continuous writes.
	Within time.Duration
	Clock  clock.Clock
	// Rebuilds says that the cluster rebuilds the replicas of dead members. Source is then used to find silent ones.
	Rebuilds bool
	Source   func() status.Source
}

// A Check follows a node until it is in sync. Its methods are safe for concurrent use.
type Check struct {
	cfg     Config
	done    chan struct{}
	missing atomic.Pointer[string]
}

// NewCheck returns a check that does nothing before Run.
func NewCheck(cfg Config) *Check {
	c := &Check{cfg: cfg, done: make(chan struct{})}
	c.missing.Store(new("its replicas have not been checked yet"))
	return c
}

// Done returns a channel that is closed when the node is in sync.
func (c *Check) Done() <-chan struct{} { return c.done }

// Missing says why the node is not in sync, or returns "".
func (c *Check) Missing() string { return *c.missing.Load() }

// Run returns when the node is in sync or ctx ends. It must be called once.
func (c *Check) Run(ctx context.Context) {
	caughtUp := map[raftlog.GroupID]bool{}
	for {
		missing := c.attempt(ctx, caughtUp)
		if ctx.Err() != nil {
			return
		}
		c.missing.Store(&missing)
		if missing == "" {
			close(c.done)
			return
		}
		_ = clock.Sleep(ctx, c.cfg.Clock, pause, nil) // the next attempt sees that ctx has ended
	}
}

// attempt adds the partitions that have caught up to caughtUp, and returns what is missing.
func (c *Check) attempt(ctx context.Context, caughtUp map[raftlog.GroupID]bool) string {
	self, v, err := c.cfg.View(ctx)
	if err != nil {
		return err.Error()
	}
	own, missing := duties(v, self)
	if missing != "" {
		return missing
	}

	own = slices.DeleteFunc(own, func(p Partition) bool { return caughtUp[p.Group] })
	errs := make([]error, len(own))
	slots := make(chan struct{}, readsAtOnce)
	var reads sync.WaitGroup
	for i, p := range own {
		slots <- struct{}{}
		reads.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := clock.WithTimeout(ctx, c.cfg.Clock, c.cfg.Within)
			defer cancel()
			errs[i] = c.cfg.ReadIndex(ctx, p.Topic.Incarnation, p.Index)
		})
	}
	reads.Wait()

	var behind []Partition
	for i, p := range own {
		caughtUp[p.Group] = errs[i] == nil
		if errs[i] != nil {
			behind = append(behind, p)
		}
	}
	if len(behind) > 0 {
		return fmt.Sprintf("%d replica(s) have not caught up, such as %v", len(behind), behind[0])
	}
	return c.awaitedRebuilds(ctx, self, v)
}

// awaitedRebuilds returns the rebuilds that must finish before another disk may vanish, or "".
func (c *Check) awaitedRebuilds(ctx context.Context, self raftlog.NodeID, v View) string {
	up := map[raftlog.NodeID]bool{}
	anyDisposable := false
	for _, m := range v.Members {
		up[m.Node] = !m.Liveness.Down()
		anyDisposable = anyDisposable || m.Liveness.Disposable
	}
	if !c.cfg.Rebuilds || !anyDisposable {
		return ""
	}
	if missing := missingRebuilds(v, func(n raftlog.NodeID) bool { return up[n] }); missing != "" {
		return missing
	}

	// A replacement can get here before the metadata shows that its predecessor is gone.
	return missingRebuilds(v, gather(ctx, v, self, c.cfg.Source()).responded)
}
