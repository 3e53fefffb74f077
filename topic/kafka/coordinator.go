package kafka

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/internal/groupstate"
)

const (
	// leaseTimeout is how long a group stays closed to native consumers after its
	// coordinator has failed.
	leaseTimeout = 15 * time.Second
	leaseRenewal = leaseTimeout / 5
	// holderName is the member that Node.DescribeGroup shows for all Kafka members.
	holderName = "kafka"
)

// A coordinator runs the rebalance protocol for the groups that have members here.
//
// Members are kept in memory; offsets are those of the native group of the same name.
// The coordinator is that group's holder (see package groupstate) under a new ID for
// each generation, so the replicated state fences the commits of earlier generations
// and of a coordinator that has been replaced.
type coordinator struct {
	*server
	service *group.Service

	mu     sync.Mutex
	groups map[string]*liveGroup
	room   int64 // bytes left for members
}

// A liveGroup is a group with members. Its fields are guarded by coordinator.mu.
type liveGroup struct {
	membership
	name   string
	holder groupstate.MemberID // 0 until the group is held
	size   int64               // taken from coordinator.room
	timer  clock.Stopper
	wake   chan struct{} // tells keep to look at the group
	done   chan struct{} // closed when keep has returned
}

func (k *coordinator) call(ctx context.Context, r groupstate.Request) (groupstate.Response, error) {
	return k.service.Internals().Call(ctx, r)
}

// stored returns a group's replicated state, or nil.
func (k *coordinator) stored(ctx context.Context, name string) (*groupstate.Group, error) {
	r, err := k.call(ctx, groupstate.Request{Op: groupstate.OpDescribe, Group: name})
	return r.Group, err
}

var errNoCoordinator = refuse(errCoordinatorNotAvailable, "no node can coordinate the group")

// locate returns a group's coordinator: its holder while that is up, so that members
// are not disturbed by nodes that come and go.
func (k *coordinator) locate(ctx context.Context, name string) (*endpoint, error) {
	g, err := k.stored(ctx, name)
	if err != nil {
		return nil, err
	}
	v, err := k.directory.fresh(ctx)
	if err != nil {
		return nil, err
	}
	if holder := g.Holder(); holder != nil {
		if e := find(v.brokers, holder.Node); e != nil {
			return e, nil
		}
	}
	if e := v.brokerOf(name); e != nil {
		return e, nil
	}
	return nil, errNoCoordinator
}

// with calls f for a group that has members here. If there is none, it returns the
// code that sends a member to the right place. With create, it starts the group if
// this node is its coordinator.
func (k *coordinator) with(ctx context.Context, name string, create bool, f func(*liveGroup) int16) int16 {
	if code, ok := k.tryWith(name, false, f); ok {
		return code
	}
	switch e, err := k.locate(ctx, name); {
	case err != nil:
		return groupCodeOf(err)
	case e.node != k.env.Node:
		return errNotCoordinator
	}
	if code, ok := k.tryWith(name, create, f); ok {
		return code
	}
	return errUnknownMemberID
}

func (k *coordinator) tryWith(name string, create bool, f func(*liveGroup) int16) (code int16, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	g := k.groups[name]
	if g != nil {
		defer k.settleLocked(g)
		return f(g), true
	}
	if !create {
		return 0, false
	}
	g = &liveGroup{name: name, wake: make(chan struct{}, 1), done: make(chan struct{})}
	if code = f(g); len(g.members) > 0 {
		k.groups[name] = g
		k.settleLocked(g)
		k.running.Go(func() { k.keep(g) })
	}
	return code, true
}

// update calls f unless g has ended, and reports whether it did.
func (k *coordinator) update(g *liveGroup, f func()) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.groups[g.name] != g {
		return false
	}
	f()
	k.settleLocked(g)
	return true
}

// settleLocked follows a change of g. A group without members ends.
func (k *coordinator) settleLocked(g *liveGroup) {
	wait := g.tick(now())
	k.room, g.size = k.room+g.size, 0
	for _, m := range g.members {
		g.size += m.size()
	}
	k.room -= g.size
	if g.timer != nil {
		g.timer.Stop()
	}
	if len(g.members) == 0 {
		delete(k.groups, g.name)
	} else {
		g.timer = clock.System().AfterFunc(wait, func() { k.update(g, func() {}) })
	}
	if len(g.members) == 0 || g.phase == fencing {
		notify.Wake(g.wake)
	}
}

// keep holds the stored group while g has members. If it cannot, they are told to
// find their coordinator again.
func (k *coordinator) keep(g *liveGroup) {
	defer close(g.done)
	var holder groupstate.MemberID
	var err error
	for renewed := now(); err == nil; {
		var fence bool
		var generation int32
		if !k.update(g, func() { fence, generation = g.phase == fencing, g.generation }) {
			if holder != 0 { // if this fails, the lease expires
				_ = k.callBefore(now().Add(leaseRenewal), groupstate.Request{Op: groupstate.OpLeave, Group: g.name, ID: holder})
			}
			return
		}
		switch began := now(); {
		case holder == 0 || fence:
			holder = groupstate.MemberID(k.env.Rand()>>12) + 1
			member := groupstate.Member{ID: holder, Name: holderName, Timeout: leaseTimeout}
			if err = k.callBefore(began.Add(leaseTimeout), groupstate.Request{Op: groupstate.OpHold, Group: g.name, Member: member}); err == nil {
				renewed = began
				k.update(g, func() {
					if g.holder = holder; fence {
						g.fenced(generation)
					}
				})
			}
		case began.Sub(renewed) >= leaseRenewal:
			err = k.callBefore(renewed.Add(leaseTimeout), groupstate.Request{Op: groupstate.OpHeartbeat, Group: g.name, ID: holder})
			renewed = began
		default:
			err = clock.Sleep(k.life, clock.System(), leaseRenewal-began.Sub(renewed), g.wake)
		}
	}
	code := errNotCoordinator
	switch {
	case errors.Is(err, groupstate.ErrActive):
		code = errInconsistentGroupProtocol
	case errors.Is(err, groupstate.ErrLimit):
		code = errGroupMaxSizeReached
	}
	k.update(g, func() {
		for _, m := range g.members {
			m.interrupt(now(), code)
		}
		g.members = nil
	})
	if k.life.Err() == nil {
		k.log.Warn("cannot coordinate a consumer group", zap.String("group", g.name), zap.Error(err))
	}
}

func (k *coordinator) callBefore(deadline time.Time, r groupstate.Request) error {
	ctx, cancel := withTimeout(k.life, deadline.Sub(now()))
	defer cancel()
	_, err := k.call(ctx, r)
	return err
}
