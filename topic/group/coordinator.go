package group

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/fetch"
	"github.com/stelelog/stele/topic/internal/groupstate"
)

const (
	// heartbeatsPerSession leaves time for two more attempts after one is lost.
	heartbeatsPerSession = 5
	// Bounds on the interval between a coordinator's passes over its groups.
	minPass = 100 * time.Millisecond
	maxPass = time.Minute
)

// A coordinator serves the groups of one partition for one term.
type coordinator struct {
	*Service
	leader  ext.Leader
	revised notify.Signal // a group's revision may have changed

	mu       sync.Mutex
	sessions map[sessionKey]session
}

type sessionKey struct {
	group  string
	member groupstate.MemberID
}

type session struct {
	heard   time.Time
	expired bool // final: the member may be removed at any moment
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
	if !r.Op.IsQuery() {
		return c.propose(ctx, r)
	}
	if err := c.leader.Barrier(ctx); err != nil {
		return nil, err
	}
	if r.Op == groupstate.OpHeartbeat {
		return c.heartbeat(ctx, r)
	}
	c.view(func(s *groupstate.State) {
		out := groupstate.Response{Group: s.Group(r.Group)}
		if r.Op == groupstate.OpList {
			for g := range s.Groups() {
				out.Names = append(out.Names, g.Name)
			}
		}
		response = out.Encode()
	})
	return response, nil
}

// propose commits a command. One that can change an assignment is awaited even if
// its sender gives up, because the other members must be woken.
func (c *coordinator) propose(ctx context.Context, r groupstate.Request) ([]byte, error) {
	var result any
	var err error
	if (r.Op == groupstate.OpCommit || r.Op == groupstate.OpOverwrite) && !slices.ContainsFunc(r.Commits, func(c groupstate.Commit) bool { return c.Release }) {
		result, err = c.leader.Propose(ctx, r.Encode())
	} else {
		done := make(chan struct{})
		c.source.Go(func() {
			result, err = c.leader.Propose(c.env.Life, r.Encode())
			c.revised.Broadcast()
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

// heartbeat renews a session, then waits for the group to pass r.Revision.
func (c *coordinator) heartbeat(ctx context.Context, r groupstate.Request) ([]byte, error) {
	if !c.renew(sessionKey{r.Group, r.ID}) {
		return nil, groupstate.ErrNotMember
	}
	for began := now(); ; {
		revised := c.revised.Wait()
		var out groupstate.Response
		var timeout time.Duration
		c.view(func(s *groupstate.State) {
			g := s.Group(r.Group)
			if m := g.Member(r.ID); m != nil {
				if timeout = m.Timeout; g.Revision != r.Revision {
					out.Group = g.Assignment(r.ID)
				}
			}
		})
		left := timeout/heartbeatsPerSession - now().Sub(began)
		switch {
		case timeout == 0:
			return nil, groupstate.ErrNotMember
		case out.Group != nil || left <= 0:
			return out.Encode(), nil
		}
		if err := clock.Sleep(ctx, c.env.Clock, left, revised); err != nil {
			return nil, raftlog.Retry(err)
		}
	}
}

func (c *coordinator) renew(key sessionKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sessions[key].expired {
		return false
	}
	c.sessions[key] = session{heard: now()}
	return true
}

// Run implements ext.Server. It expels silent members and follows changes of topics.
// A later pass repeats whatever fails.
func (c *coordinator) Run(ctx context.Context) {
	for ctx.Err() == nil {
		_, metadata := c.env.Meta.Watch()
		revised := c.revised.Wait()
		commands, wait := c.expire()
		commands = append(commands, c.resizes()...)
		_ = fetch.Each(ctx, len(commands), func(ctx context.Context, i int) error {
			if _, err := c.leader.Propose(ctx, commands[i].Encode()); err == nil {
				c.revised.Broadcast()
			} else if raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
				c.env.Logger.Error("cannot update consumer group", zap.String("group", commands[i].Group), zap.Error(err))
			}
			return nil
		})
		timer := c.env.Clock.NewTimer(wait)
		_ = clock.Sleep(ctx, c.env.Clock, minPass, nil)
		select {
		case <-timer.C():
		case <-metadata:
		case <-revised:
		case <-ctx.Done():
		}
		timer.Stop()
	}
}

// expire returns commands that remove expired members, and the time until the next
// session can expire.
func (c *coordinator) expire() (commands []groupstate.Request, wait time.Duration) {
	members := map[sessionKey]groupstate.Member{}
	c.view(func(s *groupstate.State) {
		for g := range s.Groups() {
			for _, m := range g.Members {
				members[sessionKey{g.Name, m.ID}] = m
			}
		}
	})
	var expelled []sessionKey
	c.mu.Lock()
	at, wait, old := now(), maxPass, c.sessions
	c.sessions = make(map[sessionKey]session, len(members))
	for key, m := range members {
		s, ok := old[key]
		if !ok {
			s.heard = at
		}
		left := m.Timeout - at.Sub(s.heard)
		if left < 0 {
			if !s.expired {
				expelled = append(expelled, key)
			}
			s.expired = true
			commands = append(commands, groupstate.Request{Op: groupstate.OpLeave, Group: key.group, ID: key.member})
		}
		c.sessions[key], wait = s, min(wait, left)
	}
	c.mu.Unlock()
	for _, key := range expelled {
		c.expelled.Add(1)
		c.env.Logger.Warn("consumer session expired", zap.String("group", key.group), zap.String("member", members[key].Name))
	}
	return commands, wait
}

// resizes returns commands that add new partitions and forget deleted topics.
func (c *coordinator) resizes() (commands []groupstate.Request) {
	var known []groupstate.Request
	c.view(func(s *groupstate.State) {
		for g := range s.Groups() {
			for _, t := range g.Topics {
				known = append(known, groupstate.Request{Op: groupstate.OpResize, Group: g.Name, Topic: t.Incarnation, Partitions: uint32(len(t.Slots))})
			}
		}
	})
	held := slices.ContainsFunc(c.env.Meta.Recoveries(), func(r metastore.Recovery) bool { return r.DestructionHeld })
	for _, r := range known {
		// Only a tombstone proves a deletion: an unknown topic may be new to this node.
		t, err := c.env.Meta.TopicByIncarnation(r.Topic)
		if n := uint32(len(t.Partitions)); err == nil && (n > r.Partitions || t.State == metastore.TopicDeleted && !held) {
			r.Partitions = n
			commands = append(commands, r)
		}
	}
	return commands
}
