package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

const noteGroupActive = "it is refused while the group has members"

// What an operation that delivers records again says in its help, and in its effect.
const (
	handleAgain  = "give Store.Once a new step name, or use a new store"
	aboutHandled = "\nA handler that uses a key-value store's Once, Worker or Consumer skips all that it has handled. " +
		"To handle records again, " + handleAgain + "."
	noteHandled = "a store's Once, Worker and Consumer skip all that they have handled; to handle records again, " + handleAgain
)

func (s *Server) seekEffect(ctx context.Context, in resetIn) (api.Effect, error) {
	g, err := s.node.DescribeGroup(ctx, in.Group)
	if err != nil {
		return api.Effect{}, err
	}
	return s.moveEffect(ctx, in, g, "seek")
}

func (s *Server) resetEffect(ctx context.Context, in resetIn) (api.Effect, error) {
	g, err := s.node.DescribeGroup(ctx, in.Group)
	isNew := errors.Is(err, stele.ErrGroupNotFound)
	if err != nil && !isNew {
		return api.Effect{}, err
	}
	e, err := s.moveEffect(ctx, in, g, "reset")
	if isNew {
		e.Summary = fmt.Sprintf("creates the group %s, with offsets in %s", in.Group, in.Topic)
		e.UndoWith("group", "delete", "-group", in.Group)
	}
	if len(g.Members) > 0 {
		e.Note(noteGroupActive)
	}
	return e, err
}

// moveEffect is the effect of the command "group step" on g.
func (s *Server) moveEffect(ctx context.Context, in resetIn, g stele.GroupInfo, step string) (e api.Effect, _ error) {
	to, err := in.target()
	if err != nil {
		return e, err
	}
	t, err := s.node.DescribeTopic(ctx, in.Topic)
	if err != nil {
		return e, err
	}

	starts := to.starts(len(t.Partitions))
	old := slices.DeleteFunc(g.Partitions, func(p stele.GroupPartition) bool {
		_, moves := starts[p.Partition]
		return p.Topic != in.Topic || !moves
	})

	e.Summary = fmt.Sprintf("moves the group %s in %d of the %s of %s",
		in.Group, len(starts), api.Plural(len(t.Partitions), "partition", "partitions"), in.Topic)
	describeMembers(&e, g)
	if len(old) > 0 {
		oldOffsets(&e, step, in.Group, old)
	} else {
		e.Note("the group has no offsets in this topic yet")
	}

	offsets, err := s.locate(ctx, in.Topic, starts)
	if err != nil {
		e.Note(noteHandled)
		return withoutCounts(e, err)
	}
	var skipped, repeated stele.Offset
	for _, p := range old {
		from := max(p.Offset, p.Start, 0)
		skipped += max(offsets[p.Partition]-from, 0)
		repeated += max(from-offsets[p.Partition], 0)
	}
	if len(old) > 0 {
		e.Count("records skipped", int64(skipped))
		e.Count("records consumed again", int64(repeated))
		e.Harmless = skipped+repeated == 0
	}

	// A store also remembers a group that was deleted, and so has no offsets.
	if repeated > 0 || len(old) == 0 {
		e.Note(noteHandled)
	}
	return e, nil
}

func describeMembers(e *api.Effect, g stele.GroupInfo) {
	for _, m := range g.Members {
		e.Affects("the running consumer %s", cmp.Or(m.Name, fmt.Sprint(m.ID)))
	}
}

// oldOffsets adds a group's offsets in some partitions of one topic, and the step that returns to them.
func oldOffsets(e *api.Effect, step, group string, partitions []stele.GroupPartition) {
	items := make([]string, len(partitions))
	for i, p := range partitions {
		items[i] = fmt.Sprintf("%d=%d", p.Partition, p.Offset)
		if p.Offset == stele.NoOffset || p.Offset < p.Start {
			items[i] = fmt.Sprintf("%d=start", p.Partition)
		}
	}
	topic := partitions[0].Topic
	list := strings.Join(items, ",")
	e.Was("offsets in "+topic, list)
	e.UndoWith("group", step, "-group", group, "-topic", topic, "-to", list)
}

func (s *Server) deleteGroupEffect(ctx context.Context, in groupRef) (e api.Effect, _ error) {
	g, err := s.node.DescribeGroup(ctx, in.Group)
	if err != nil {
		return e, err
	}

	e.Summary = "deletes the group " + in.Group + " and its offsets"
	consumed := api.Count{What: "consumed records that are still stored"}
	first := 0
	for i, p := range g.Partitions {
		if p.Start == stele.NoOffset {
			consumed.AtLeast = true
		} else {
			consumed.N += int64(max(p.Offset-p.Start, 0))
		}
		// The partitions are sorted by topic, and each topic needs an undo command of its own.
		if i+1 == len(g.Partitions) || g.Partitions[i+1].Topic != p.Topic {
			oldOffsets(&e, "reset", in.Group, g.Partitions[first:i+1])
			first = i + 1
		}
	}

	e.Counts = []api.Count{consumed, {What: "records not yet consumed", N: g.Lag, AtLeast: consumed.AtLeast}}
	e.Note("a consumer that joins it again begins at its Start: by default it consumes all stored records again")
	describeMembers(&e, g)
	if len(g.Members) > 0 {
		e.Note(noteGroupActive)
	}
	return e, nil
}
