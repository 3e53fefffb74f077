package group

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// boundsWait is how long Describe waits for an unavailable partition.
const boundsWait = 2 * time.Second

// List returns the sorted names of all groups.
func (s *Service) List(ctx context.Context) ([]string, error) {
	t, err := s.coordinators(ctx, false)
	if errors.Is(err, metastore.ErrTopicNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}

	names := make([][]string, len(t.Partitions))
	err = fetch.Each(ctx, len(names), func(ctx context.Context, i int) error {
		c := client{Service: s, to: ext.Partition{Incarnation: t.Incarnation, Index: uint32(i)}}
		r, err := c.call(ctx, groupstate.Request{Op: groupstate.OpList})
		names[i] = r.Names
		return err
	})
	if err != nil {
		return nil, err
	}
	return slices.Sorted(slices.Values(slices.Concat(names...))), nil
}

// Describe returns a group's members, offsets and lag, or ErrNotFound. It reflects
// every commit acknowledged before the call, and omits deleted topics.
func (s *Service) Describe(ctx context.Context, group string) (Info, error) {
	c, err := s.client(ctx, group, false)
	var g *groupstate.Group
	if err == nil {
		g, err = c.describe(ctx)
	}
	if err == nil && g == nil {
		err = ErrNotFound
	}
	if err == nil {
		_, err = s.source.Topics(ctx) // catch up with the metadata that g refers to
	}
	if err != nil {
		return Info{}, wrap(err, "describe", group)
	}

	info := s.info(ctx, g)
	if ctx.Err() != nil {
		return Info{}, wrap(raftlog.Retry(ctx.Err()), "describe", group)
	}
	return info, nil
}

func (s *Service) info(ctx context.Context, g *groupstate.Group) Info {
	info := Info{Name: g.Name}
	for _, m := range g.Members {
		info.Members = append(info.Members, Member{ID: uint64(m.ID), Name: m.Name, Node: m.Node})
	}

	var topics []*metastore.Topic
	var slots []groupstate.Slot
	unlisted := map[string]bool{}
	for _, stored := range g.Topics {
		t, err := s.env.Meta.TopicByIncarnation(stored.Incarnation)
		if err != nil || t.State != metastore.TopicActive {
			continue
		}

		unlisted[t.Name] = g.Unlisted(t.Incarnation)
		for i := range t.Partitions {
			slot := groupstate.Slot{Index: uint32(i), Position: ext.Oldest()}
			if i < len(stored.Slots) {
				slot = stored.Slots[i]
			}
			topics = append(topics, &t)
			slots = append(slots, slot)
			info.Rebalancing = info.Rebalancing || slot.Owner != slot.Target
		}
	}

	info.Partitions = make([]Partition, len(slots))
	fetch.Gather(len(slots), func(i int) {
		p := &info.Partitions[i]
		*p = s.progress(ctx, topics[i], slots[i])
		if unlisted[p.Topic] {
			p.Lag = 0
		}
	})

	slices.SortStableFunc(info.Partitions, func(a, b Partition) int { return cmp.Compare(a.Topic, b.Topic) })
	for _, p := range info.Partitions {
		info.Lag += p.Lag
	}
	return info
}

func (s *Service) progress(ctx context.Context, t *metastore.Topic, slot groupstate.Slot) Partition {
	ctx, cancel := clock.CancelAfter(ctx, boundsWait)
	defer cancel()

	at, err := fetch.Resume(ctx, s.source, ext.Partition{Incarnation: t.Incarnation, Index: slot.Index}, slot.Position)
	p := Partition{Topic: t.Name, Partition: slot.Index, Member: uint64(slot.Owner), Offset: at.Offset}
	if err == nil {
		p.Start, p.End, err = s.source.Open(t, slot.Index).Bounds(ctx)
	}
	if err != nil {
		p.Start = topic.NoOffset
		p.End = topic.NoOffset
	}
	if limit, ok := slot.Position.Limit(); ok && limit < p.Start { // retention has passed the group
		p.Offset = limit
	}

	p.Lag = int64(max(p.End-max(p.Offset, p.Start), 0))
	return p
}

// Reset sets a group's offsets in the given partitions of a topic, or in all if none
// are given, atomically and durably. It creates the group if necessary. If the topic is
// new to the group, its other partitions begin at their start.
//
// Errors include ErrActive, metastore.ErrTopicNotFound, *topic.NoPartitionError and
// *topic.OutOfRangeError.
func (s *Service) Reset(ctx context.Context, group, name string, to topic.Start, partitions ...uint32) error {
	return wrap(s.move(ctx, groupstate.OpReset, group, name, everywhere(to), partitions), "reset", group)
}

// Seek is like Reset, but also moves a group whose consumers are running. Once it has returned,
// their commits and transactions for earlier deliveries from those partitions fail with
// ErrRevoked. Within a round trip, the owners lose the partitions as after a timeout, and get
// them back at the new offsets.
//
// A missing group gives ErrNotFound, and one with Kafka clients as members ErrActive.
func (s *Service) Seek(ctx context.Context, group, name string, to topic.Start, partitions ...uint32) error {
	return wrap(s.move(ctx, groupstate.OpSeek, group, name, everywhere(to), partitions), "seek", group)
}

// Move is Reset or Seek, as op says, with a position for each partition that moves.
func (s *Service) Move(ctx context.Context, op groupstate.Op, group, name string, to map[uint32]tap.Start) error {
	each := func(partition uint32) topic.Start { return topic.Start(to[partition]) }
	return wrap(s.move(ctx, op, group, name, each, slices.Collect(maps.Keys(to))), "move", group)
}

// starts gives a position for each partition.
type starts func(partition uint32) topic.Start

func everywhere(start topic.Start) starts { return func(uint32) topic.Start { return start } }

func (s *Service) move(ctx context.Context, op groupstate.Op, group, name string, to starts, partitions []uint32) error {
	topics, err := s.source.Topics(ctx, name)
	if err != nil {
		return err
	}

	t := &topics[0]
	located, err := s.locate(ctx, t, to, partitions)
	if err != nil {
		return err
	}

	// The limits are found once, so that a repeated update does not move them past newer records.
	s.limitStarts(ctx, []*metastore.Topic{t}, []groupstate.Topic{located})

	create := op == groupstate.OpReset
	c, err := s.client(ctx, group, create)
	if err != nil {
		return err
	}
	return c.update(ctx, func(g *groupstate.Group) (groupstate.Request, error) {
		if g == nil && !create {
			return groupstate.Request{}, ErrNotFound
		}

		// g lacks the positions. They matter only to the guards, and to the partitions that do not move.
		old := g
		if g.Topic(t.Incarnation) != nil && (t.HasGaps() || len(partitions) > 0) {
			if old, err = c.describe(ctx); err != nil {
				return groupstate.Request{}, err
			}
		}

		positions := []groupstate.Topic{moved(old, located, uint32(len(t.Partitions)))}
		if old.Topic(t.Incarnation) == nil && len(partitions) > 0 { // the others begin at their start
			s.limitStarts(ctx, []*metastore.Topic{t}, positions)
		}
		return groupstate.Request{Op: op, Topics: positions}, s.evictCrashed(ctx, c, g)
	})
}

// moved returns the positions to store when g, which may be nil, moves in a topic of n partitions.
func moved(g *groupstate.Group, located groupstate.Topic, n uint32) groupstate.Topic {
	old := g.Topic(located.Incarnation)
	slots := map[uint32]groupstate.Slot{}

	// The command must also cover the partitions that the group does not have yet. Otherwise the
	// coordinator would take those of a new topic for added ones, and added ones would get no position.
	switch {
	case old == nil:
		for i := range n {
			slots[i] = groupstate.Slot{Index: i, Position: ext.Oldest()}
		}
	case g.ReadsAll(old):
		for _, slot := range addedSlots(uint32(len(old.Slots)), n) {
			slots[slot.Index] = slot
		}
	}

	for _, slot := range located.Slots {
		if old != nil && int(slot.Index) < len(old.Slots) {
			slot.Position.Guard = guardAfterMove(old.Slots[slot.Index].Position, slot.Position)
		}
		slots[slot.Index] = slot
	}

	byIndex := func(a, b groupstate.Slot) int { return cmp.Compare(a.Index, b.Index) }
	return groupstate.Topic{Incarnation: located.Incarnation, Slots: slices.SortedFunc(maps.Values(slots), byIndex)}
}

// locate returns the position of start in some partitions of t, or in all.
func (s *Service) locate(ctx context.Context, t *metastore.Topic, start starts, partitions []uint32) (groupstate.Topic, error) {
	out := groupstate.Topic{Incarnation: t.Incarnation}
	n := uint32(len(t.Partitions))
	if len(partitions) > 0 && slices.Max(partitions) >= n {
		return out, &topic.NoPartitionError{Topic: t.Name, Partition: slices.Max(partitions), Partitions: n}
	}

	partitions = slices.Sorted(slices.Values(partitions))
	for i := range n {
		if _, listed := slices.BinarySearch(partitions, i); listed || len(partitions) == 0 {
			out.Slots = append(out.Slots, groupstate.Slot{Index: i})
		}
	}
	return out, fetch.Each(ctx, len(out.Slots), func(ctx context.Context, i int) (err error) {
		slot := &out.Slots[i]
		slot.Position, err = fetch.Locate(ctx, s.source, t, slot.Index, start(slot.Index))
		return err
	})
}

// Delete removes a group and its offsets. Errors include ErrNotFound and ErrActive.
func (s *Service) Delete(ctx context.Context, group string) error {
	c, err := s.client(ctx, group, false)
	if err == nil {
		err = c.update(ctx, func(g *groupstate.Group) (groupstate.Request, error) {
			if g == nil {
				return groupstate.Request{}, ErrNotFound
			}
			return groupstate.Request{Op: groupstate.OpDelete}, s.evictCrashed(ctx, c, g)
		})
	}
	if err == nil {
		s.handled.End(func(k labeled.Key) bool { return k.Name == group })
	}
	return wrap(err, "delete", group)
}

// DeleteOffsets removes a group's offsets in a topic, durably. It succeeds if there are
// none.
//
// Errors include ErrNotFound, metastore.ErrTopicNotFound, and ErrActive if a member lists
// the topic. Kafka clients other than consumers list every topic.
func (s *Service) DeleteOffsets(ctx context.Context, group, name string) (err error) {
	defer func() { err = wrap(err, "delete offsets", group) }()
	topics, err := s.source.Topics(ctx, name)
	if err != nil {
		return err
	}

	c, err := s.client(ctx, group, false)
	if err != nil {
		return err
	}
	return c.update(ctx, func(g *groupstate.Group) (groupstate.Request, error) {
		return groupstate.Request{Op: groupstate.OpForget, Topic: topics[0].Incarnation}, s.evictCrashed(ctx, c, g)
	})
}

// evictCrashed removes the members of this node's earlier processes without waiting
// for their sessions. The lock on the data directory proves that they have stopped.
func (s *Service) evictCrashed(ctx context.Context, c client, g *groupstate.Group) error {
	if g == nil {
		return nil
	}
	for _, m := range g.Members {
		if g.Abandoned(&m, s.env.Node, s.process) {
			if _, err := c.call(ctx, groupstate.Request{Op: groupstate.OpLeave, ID: m.ID}); err != nil {
				return err
			}
		}
	}
	return nil
}
