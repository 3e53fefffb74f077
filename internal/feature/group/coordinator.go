package group

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

const (
	// heartbeatsPerSession leaves time for two more attempts after one is lost.
	heartbeatsPerSession = 5
	// Bounds on the interval between a coordinator's passes over its groups.
	minPass = 100 * time.Millisecond
	maxPass = time.Minute
	// vacantAge is how long a Kafka group without members and offsets is kept.
	vacantAge = 10 * time.Minute
)

// A coordinator serves the groups of one partition for one term.
type coordinator struct {
	*Service
	leader  ext.Leader
	revised notify.Signal // a group's revision may have changed

	mu      sync.Mutex // taken inside view
	rosters map[string]*roster
	vacant  map[groupstate.Revision]time.Time // when this term first saw each group without members; any use changes the revision
}

func (c *coordinator) view(f func(*groupstate.State)) {
	c.leader.View(func(m ext.Machine) { f(m.(*groupstate.State)) })
}

// Handle implements ext.Server.
func (c *coordinator) Handle(ctx context.Context, request []byte) (response []byte, err error) {
	r, err := groupstate.DecodeRequest(request)
	if err != nil {
		return nil, err
	}
	if r.Ticket == once.Probe() {
		c.view(func(s *groupstate.State) { response = ext.ProbeResponse(&s.History) })
		return response, nil
	}

	if !r.Op.IsQuery() {
		return c.propose(ctx, r)
	}

	// A deposed leader must neither serve stale offsets nor renew a session.
	if err := c.leader.Barrier(ctx); err != nil {
		return nil, err
	}
	if r.Op == groupstate.OpHeartbeat {
		return c.heartbeat(ctx, r)
	}

	c.view(func(s *groupstate.State) {
		out := groupstate.Response{Group: s.View(r)}
		if r.Op == groupstate.OpList {
			for g := range s.Groups() {
				out.Names = append(out.Names, g.Name)
			}
		}
		response = out.Encode()
	})
	return response, nil
}

// errOlderMembers is retried, because the sender may know of the cluster version before this node does.
var errOlderMembers = raftlog.Retry(errors.New("the coordinator does not know yet that all members can count crashes"))

// propose commits a command. One that can change an assignment is awaited even if
// its sender gives up, because the other members must be woken.
func (c *coordinator) propose(ctx context.Context, r groupstate.Request) ([]byte, error) {
	if r.Op == groupstate.OpMark && c.env.Meta.ClusterVersion() < since.GroupCrashes {
		return nil, errOlderMembers
	}

	var result any
	var err error
	storesOffsets := r.Op == groupstate.OpCommit || r.Op == groupstate.OpMark || r.Op == groupstate.OpOverwrite || r.Op == groupstate.OpStore
	if storesOffsets && !slices.ContainsFunc(r.Commits, func(c groupstate.Commit) bool { return c.Release }) {
		result, err = c.leader.Propose(ctx, r.Encode())
	} else {
		done := make(chan struct{})
		c.source.Go(func() {
			result, err = c.leader.Propose(c.env.Life, r.Encode())
			c.announce(r)
			close(done)
		})
		select {
		case <-done:
		case <-ctx.Done():
			return nil, raftlog.UnknownCause(ctx)
		}
	}

	if err != nil {
		return nil, err
	}
	return result.(groupstate.Response).Encode(), nil
}

// withRoster calls f with a group and its current roster, unless the group does not exist.
func (c *coordinator) withRoster(name string, f func(*groupstate.Group, *roster)) {
	c.view(func(s *groupstate.State) {
		if g := s.Group(name); g != nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			f(g, c.rosterLocked(g))
		}
	})
}

func (c *coordinator) rosterLocked(g *groupstate.Group) *roster {
	r := c.rosters[g.Name]
	if r == nil {
		r = &roster{sessions: map[groupstate.MemberID]*session{}}
		c.rosters[g.Name] = r
	}
	r.follow(g)
	return r
}

// announce wakes the heartbeats that a command concerns, and the background pass.
func (c *coordinator) announce(command groupstate.Request) {
	c.withRoster(command.Group, func(_ *groupstate.Group, r *roster) {
		if command.Op == groupstate.OpLeave {
			r.wake(command.ID)
		}
	})
	c.revised.Broadcast()
}

// heartbeat renews a session, then waits for its assignment to change after r.Revision.
func (c *coordinator) heartbeat(ctx context.Context, r groupstate.Request) ([]byte, error) {
	began := time.Now()
	for first := true; ; first = false {
		var out groupstate.Response
		var changed <-chan struct{}
		var hold time.Duration
		c.withRoster(r.Group, func(g *groupstate.Group, roster *roster) {
			m := g.Member(r.ID)
			if m == nil {
				return
			}
			s := roster.session(m.ID)
			if s.expired {
				return
			}

			// Only the arrival of the request shows that the member is alive. Later wake-ups do not.
			if first {
				s.heard = time.Now()
			}
			if r.Revision < s.revision || r.Revision > g.Revision {
				out.Group = g.Assignment(m.ID)
			}
			changed = s.changed.Wait()
			hold = m.Timeout / heartbeatsPerSession
		})

		left := hold - time.Since(began)
		switch {
		case changed == nil:
			return nil, groupstate.ErrNotMember
		case out.Group != nil || left <= 0:
			return out.Encode(), nil
		}

		if err := clock.Sleep(ctx, left, changed); err != nil {
			return nil, raftlog.Retry(err)
		}
	}
}

// Run implements ext.Server. It expels silent members and follows changes of topics.
// A later pass repeats whatever fails.
func (c *coordinator) Run(ctx context.Context) {
	for ctx.Err() == nil {
		_, metadata := c.env.Meta.Watch()
		revised := c.revised.Wait()
		commands, wait := c.expire()
		commands = slices.Concat(commands, c.resizes(), c.deletions())

		_ = fetch.Each(ctx, len(commands), func(ctx context.Context, i int) error {
			c.maintain(ctx, commands[i])
			return nil
		})

		timer := time.NewTimer(wait)
		_ = clock.Sleep(ctx, minPass, nil)
		select {
		case <-timer.C:
		case <-metadata:
		case <-revised:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// maintain proposes one of the coordinator's own commands.
func (c *coordinator) maintain(ctx context.Context, command groupstate.Request) {
	_, err := c.leader.Propose(ctx, command.Encode())

	// A resize may exceed the limit on the state's size, so that a full coordinator still serves added partitions.
	if command.Op == groupstate.OpSeek && errors.Is(err, groupstate.ErrLimit) {
		for _, t := range command.Topics {
			c.maintain(ctx, groupstate.Request{
				Op:         groupstate.OpResize,
				Group:      command.Group,
				Topic:      t.Incarnation,
				Partitions: t.Slots[len(t.Slots)-1].Index + 1,
			})
		}
		return
	}

	// A conditional command is refused if the group has changed meanwhile, which is no fault.
	if err == nil {
		c.announce(command)
	} else if raftlog.OutcomeOf(err) == raftlog.OutcomeRefused && !command.Op.IsConditional() {
		c.env.Logger.Error("cannot update consumer group", zap.String("group", command.Group), zap.Error(err))
	}
}

// expire returns commands that remove expired members, and the time until the next
// session can expire.
func (c *coordinator) expire() (commands []groupstate.Request, wait time.Duration) {
	type member struct{ group, name string }
	var expelled []member
	wait = maxPass

	c.view(func(state *groupstate.State) {
		c.mu.Lock()
		defer c.mu.Unlock()

		maps.DeleteFunc(c.rosters, func(name string, _ *roster) bool {
			g := state.Group(name)
			return g == nil || len(g.Members) == 0
		})

		at := time.Now()
		for g := range state.Groups() {
			if len(g.Members) == 0 {
				continue
			}
			for m, s := range c.rosterLocked(g).all(g) {
				left := m.Timeout - at.Sub(s.heard)
				wait = min(wait, left)
				if left >= 0 {
					continue
				}

				if !s.expired {
					expelled = append(expelled, member{g.Name, m.Name})
				}
				s.expired = true
				commands = append(commands, groupstate.Request{Op: groupstate.OpLeave, Group: g.Name, ID: m.ID})
			}
		}
	})

	for _, m := range expelled {
		c.expelled.Add(1)
		c.env.Logger.Warn("consumer session expired", zap.String("group", m.group), zap.String("member", m.name))
	}
	return commands, wait
}

// deletions returns commands that delete the groups that Kafka clients left long ago
// without committing. They are refused if the group is used meanwhile. It also updates c.vacant.
func (c *coordinator) deletions() (commands []groupstate.Request) {
	vacant := map[groupstate.Revision]time.Time{}
	c.view(func(s *groupstate.State) {
		c.mu.Lock()
		defer c.mu.Unlock()

		for g := range s.Groups() {
			if len(g.Members) > 0 {
				continue
			}

			began, ok := c.vacant[g.Revision]
			if !ok {
				began = time.Now()
			}
			vacant[g.Revision] = began
			if g.Roster != nil && len(g.Topics) == 0 && time.Since(began) >= vacantAge {
				commands = append(commands, groupstate.Request{Op: groupstate.OpDelete, Group: g.Name, Revision: g.Revision})
			}
		}
		c.vacant = vacant
	})
	return commands
}

// resizes returns commands that add new partitions and forget deleted topics.
func (c *coordinator) resizes() (commands []groupstate.Request) {
	type subscription struct {
		resize   groupstate.Request // with the partitions that the group knows
		readsAll bool
	}

	var known []subscription
	c.view(func(s *groupstate.State) {
		for g := range s.Groups() {
			for _, t := range g.Topics {
				resize := groupstate.Request{
					Op:         groupstate.OpResize,
					Group:      g.Name,
					Revision:   g.Revision,
					Topic:      t.Incarnation,
					Partitions: uint32(len(t.Slots)),
				}
				known = append(known, subscription{resize, g.ReadsAll(&t)})
			}
		}
	})

	// Offsets are kept while a forced recovery holds back the destruction of data.
	held := slices.ContainsFunc(c.env.Meta.Recoveries(), func(r metastore.Recovery) bool { return r.DestructionHeld })
	seeks := map[string]groupstate.Request{} // by group, since only one can succeed at a revision
	for _, s := range known {
		// Only a tombstone proves a deletion: an unknown topic may be new to this node.
		r := s.resize
		t, err := c.env.Meta.TopicByIncarnation(r.Topic)
		n := uint32(len(t.Partitions))
		if err != nil || (n <= r.Partitions && (t.State != metastore.TopicDeleted || held)) {
			continue
		}

		if n <= r.Partitions || !s.readsAll {
			r.Partitions = n
			commands = append(commands, r)
			continue
		}

		// A resize would leave the added partitions without a limit, so their records could expire unnoticed.
		if topics := seeks[r.Group].Topics; len(topics) < groupstate.OpSeek.MaxTopics() {
			seeks[r.Group] = groupstate.Request{
				Op:       groupstate.OpSeek,
				Group:    r.Group,
				Revision: r.Revision,
				Topics:   append(topics, groupstate.Topic{Incarnation: r.Topic, Slots: addedSlots(r.Partitions, n)}),
			}
		}
	}
	return slices.AppendSeq(commands, maps.Values(seeks))
}
