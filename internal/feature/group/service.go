package group

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/group/consume"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A Service is a node's part in consumer groups. Its methods are safe for
// concurrent use.
type Service struct {
	topics  *topic.Manager
	source  tap.Source
	env     ext.Env
	process uint64
	suspect chan struct{} // holds a token while a record of a suspect partition is handled

	consumers openConsumers
	handlers  atomic.Int64 // calls that are running

	records, commits, skipped, revoked, lost, expelled atomic.Uint64

	handled labeled.Set[status.Handled]
}

// NewService returns the Service of a manager, which ends when the manager is
// closed. Every node of the cluster must have exactly one.
func NewService(m *topic.Manager) *Service {
	source := m.Internals()
	s := &Service{topics: m, source: source, env: source.Env(), process: source.Env().Rand(), suspect: make(chan struct{}, 1)}
	s.handled.Deleted = func(name string) bool { return ext.TopicDeleted(s.env.Meta, name) }
	source.Serve(ext.Groups, func(l ext.Leader) ext.Server {
		return &coordinator{Service: s, leader: l, rosters: map[string]*roster{}}
	})
	return s
}

// Stats holds a node's counters.
type Stats struct {
	Consumers int    // open now
	Records   uint64 // delivered
	Commits   uint64 // commit requests answered
	Skipped   uint64 // offsets passed over under Config.SkipRemoved
	Revoked   uint64 // partitions handed over in a rebalance
	Lost      uint64 // partitions taken away by a timeout or a seek
	Expelled  uint64 // members whose session this node ended as coordinator
}

// Handled counts the results of this node's handlers, by topic and group.
func (s *Service) Handled() *labeled.Set[status.Handled] { return &s.handled }

// Stats returns the node's counters.
func (s *Service) Stats() Stats {
	return Stats{
		Consumers: len(s.consumers.all()),
		Records:   s.records.Load(),
		Commits:   s.commits.Load(),
		Skipped:   s.skipped.Load(),
		Revoked:   s.revoked.Load(),
		Lost:      s.lost.Load(),
		Expelled:  s.expelled.Load(),
	}
}

// The system topic whose partitions hold the groups.
const (
	systemTopic      = groupstate.SystemTopic
	systemPartitions = groupstate.SystemPartitions
)

// coordinators returns the system topic. It reports a missing one only after a
// linearizable read.
func (s *Service) coordinators(ctx context.Context, create bool) (metastore.Topic, error) {
	if t, err := s.env.Meta.Topic(systemTopic); err == nil && ctx != nil {
		return t, nil
	}
	if _, err := s.source.Topics(ctx); err != nil {
		return metastore.Topic{}, err
	}
	if create {
		return s.env.Meta.SystemTopic(ctx, systemTopic, systemPartitions)
	}
	return s.env.Meta.FindTopic(ctx, systemTopic)
}

// A client sends requests to the coordinator of one group.
type client struct {
	*Service
	to      ext.Partition
	group   string
	timeout time.Duration // of one attempt; 0 for the node's default
}

// client finds a group's coordinator. If the cluster has never had a group, it
// creates the hidden topic or returns ErrNotFound.
func (s *Service) client(ctx context.Context, group string, create bool) (client, error) {
	if err := consume.CheckGroupName("group", group); err != nil {
		return client{}, err
	}
	t, err := s.coordinators(ctx, create)
	if errors.Is(err, metastore.ErrTopicNotFound) {
		err = ErrNotFound
	}
	if err != nil {
		return client{}, err
	}
	index := topic.PartitionOf([]byte(group), uint32(len(t.Partitions)))
	return client{Service: s, to: ext.Partition{Incarnation: t.Incarnation, Index: index}, group: group}, nil
}

// call sends a request. Its error matches groupstate.ErrChanged only if the caller may start over.
func (c client) call(ctx context.Context, r groupstate.Request) (groupstate.Response, error) {
	if r.Op.IsConditional() {
		return groupstate.Response{}, c.change(ctx, r)
	}

	b, err := c.source.Call(ctx, c.request(r))
	if err == nil {
		return groupstate.DecodeResponse(b)
	}
	if r.Op.IsQuery() && raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown {
		err = raftlog.Retry(err)
	}
	return groupstate.Response{}, err
}

func (c client) request(r groupstate.Request) ext.Request {
	r.Group = c.group
	return ext.Request{
		To:      c.to,
		Feature: ext.Groups,
		Body:    r.Encode(),
		// A group that is deleted returns to revision 0, so that revision does not stop a duplicate.
		Idempotent: !r.Op.IsConditional() || r.Revision != 0,
		Writes:     !r.Op.IsQuery(),
		Timeout:    c.timeout,
	}
}

// change sends a conditional command, which takes effect at most once.
func (c client) change(ctx context.Context, r groupstate.Request) error {
	_, err := ext.Change(ctx, c.source, func(ticket once.Ticket) ext.Request {
		r.Ticket = ticket
		return c.request(r)
	})

	switch {
	case errors.Is(err, ext.ErrConflict):
		return groupstate.ErrChanged
	case errors.Is(err, groupstate.ErrChanged) && errors.Is(err, raftlog.ErrOutcomeUnknown):
		return raftlog.Unknown(errors.New("a response was lost, and the group has changed, possibly through this call"))
	}
	return err
}

// describe returns the group's current state, or nil if it does not exist.
func (c client) describe(ctx context.Context) (*groupstate.Group, error) {
	r, err := c.call(ctx, groupstate.Request{Op: groupstate.OpDescribe})
	return r.Group, err
}

// summary is like describe, but may leave out all that groupstate.Group.Summary does.
func (c client) summary(ctx context.Context) (*groupstate.Group, error) {
	r, err := c.call(ctx, groupstate.Request{Op: groupstate.OpSummary, Member: groupstate.Member{Node: c.env.Node, Process: c.process}})
	return r.Group, err
}

// update sends the command that build derives from the group's summary, and starts
// over if that state changed in between.
func (c client) update(ctx context.Context, build func(*groupstate.Group) (groupstate.Request, error)) error {
	for {
		g, err := c.summary(ctx)
		if err != nil {
			return err
		}

		r, err := build(g)
		if err != nil {
			return err
		}
		if g != nil {
			r.Revision = g.Revision
		}
		if _, err := c.call(ctx, r); !errors.Is(err, groupstate.ErrChanged) {
			return err
		}
	}
}
