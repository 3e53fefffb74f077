package server

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/stelelog/stele/internal/quote"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/internal/deliver/fetch"
	"github.com/stelelog/stele/topic/internal/machine/groupstate"
)

type pruneIn struct {
	Match namePattern `param:"match,required" help:"<pattern> of whole names, in which * stands for any text and ? for one character"`
}

// A namePattern matches whole names. Unlike in path.Match, a slash or bracket is an ordinary character.
type namePattern struct {
	text   string
	regexp *regexp.Regexp
}

func (p *namePattern) UnmarshalText(text []byte) (err error) {
	p.text = string(text)
	if !groupstate.ValidGroupName(p.text) {
		return fmt.Errorf("match=%.80q: want %s", p.text, groupstate.GroupNameRule)
	}

	wildcards := strings.NewReplacer(`\*`, `.*`, `\?`, `.`)
	p.regexp, err = regexp.Compile("^" + wildcards.Replace(regexp.QuoteMeta(p.text)) + "$")
	return err
}

// A groupCall sends a request to the coordinator of its group.
type groupCall func(context.Context, groupstate.Request) (groupstate.Response, error)

// A pruning is a set of groups to delete.
type pruning struct {
	call   groupCall
	idle   []idleGroup // by name
	active int         // groups that match, but have members
}

// An idleGroup had no members at a revision.
type idleGroup struct {
	name     string
	revision groupstate.Revision
}

// findPruning lists the groups that match. It changes nothing.
func (s *Server) findPruning(ctx context.Context, match namePattern) (pruning, error) {
	parts, err := s.node.Internals().Await(ctx, "prune groups", 0)
	if err != nil {
		return pruning{}, err
	}
	names, err := s.node.ListGroups(ctx)
	if err != nil {
		return pruning{}, err
	}

	names = slices.DeleteFunc(names, func(name string) bool { return !match.regexp.MatchString(name) })
	return newPruning(ctx, parts.Groups.Internals().Call, names)
}

// newPruning asks the coordinators which of the named groups have no members. DescribeGroup would also ask
// each of their partitions for its end.
func newPruning(ctx context.Context, call groupCall, names []string) (pruning, error) {
	idle := make([]idleGroup, len(names))
	var active atomic.Int64
	err := fetch.Each(ctx, len(names), func(ctx context.Context, i int) error {
		response, err := call(ctx, groupstate.Request{Op: groupstate.OpDescribe, Group: names[i]})
		switch g := response.Group; {
		case err != nil, g == nil:
		case len(g.Members) > 0:
			active.Add(1)
		default:
			idle[i] = idleGroup{name: g.Name, revision: g.Revision}
		}
		return err
	})

	return pruning{
		call:   call,
		idle:   slices.DeleteFunc(idle, func(g idleGroup) bool { return g.name == "" }),
		active: int(active.Load()),
	}, err
}

// run deletes the idle groups. The coordinator checks each revision as it deletes, so a group is kept if a
// member has joined it since it was listed, even if that member has left again.
func (p pruning) run(ctx context.Context) (deleted int, _ error) {
	var count atomic.Int64
	err := fetch.Each(ctx, len(p.idle), func(ctx context.Context, i int) error {
		_, err := p.call(ctx, groupstate.Request{Op: groupstate.OpDelete, Group: p.idle[i].name, Revision: p.idle[i].revision})
		if errors.Is(err, groupstate.ErrActive) || errors.Is(err, groupstate.ErrChanged) {
			return nil
		}
		if err == nil {
			count.Add(1)
		}
		return err
	})
	return int(count.Load()), err
}

func (s *Server) pruneGroups(ctx context.Context, in pruneIn) (api.OrderAnswer, error) {
	p, err := s.findPruning(ctx, in.Match)
	if err != nil {
		return api.OrderAnswer{}, err
	}

	deleted, err := p.run(ctx)
	if err != nil { // the calls that the first error has cut short may have taken effect
		return api.OrderAnswer{}, fmt.Errorf("at least %d of %d groups are deleted; repeat the request for the rest: %w",
			deleted, len(p.idle), raftlog.Unknown(err))
	}
	return done(nil, "deleted %s, and kept %d in use", api.Plural(deleted, "group", "groups"), p.active+len(p.idle)-deleted)
}

func (s *Server) pruneEffect(ctx context.Context, in pruneIn) (e api.Effect, _ error) {
	p, err := s.findPruning(ctx, in.Match)
	if err != nil {
		return e, err
	}

	e.Summary = "deletes the groups without members that match " + quote.Shell(in.Match.text) + ", and their offsets"
	e.Harmless = len(p.idle) == 0
	e.Count("groups deleted", int64(len(p.idle)))
	e.Count("groups kept, because they have members", int64(p.active))
	for _, g := range p.idle {
		e.Affects("the group %s", g.name)
	}

	if !e.Harmless {
		e.Note("a group has no members while its consumers are stopped, or if they are Kafka clients that assign themselves partitions")
		e.Note("it cannot be undone: a consumer that joins a deleted group begins at its Start")
	}
	return e, nil
}
