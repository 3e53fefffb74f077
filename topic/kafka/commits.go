package kafka

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/fetch"
	"github.com/stelelog/stele/topic/internal/groupstate"
	"github.com/stelelog/stele/topic/internal/tap"
)

// maxOffset bounds a stored offset.
const maxOffset = 1 << 61

// offsetCommit stores all valid offsets of the request atomically.
func (c *call) offsetCommit(ctx context.Context, req *kmsg.OffsetCommitRequest, resp *kmsg.OffsetCommitResponse) {
	holder, code := c.committer(ctx, req)
	command := groupstate.Request{Op: groupstate.OpOverwrite, Group: req.Group, ID: holder}
	var accepted []*int16
	for _, in := range req.Topics {
		partitions := make([]kmsg.OffsetCommitResponseTopicPartition, len(in.Partitions))
		resp.Topics = append(resp.Topics, kmsg.OffsetCommitResponseTopic{Topic: in.Topic, Partitions: partitions})
		var t *metastore.Topic
		failed := code
		if failed == 0 {
			var err error
			t, err = c.topic(ctx, Read, in.Topic)
			failed = groupCodeOf(err)
		}
		var slots []groupstate.Slot
		for i, p := range in.Partitions {
			out := &partitions[i]
			if out.Partition, out.ErrorCode = p.Partition, failed; failed != 0 {
				continue
			}
			slot, err := c.slot(ctx, t, p)
			if out.ErrorCode = groupCodeOf(err); err == nil {
				slots, accepted = append(slots, slot), append(accepted, &out.ErrorCode)
			}
		}
		if len(slots) > 0 {
			command.Topics = append(command.Topics, groupstate.Topic{Incarnation: t.Incarnation, Slots: slots})
		}
	}
	if len(accepted) == 0 {
		return
	}
	err := error(groupstate.ErrLimit)
	if len(command.Topics) <= groupstate.MaxTopics {
		_, err = c.coordinator.call(ctx, command)
	}
	for _, out := range accepted {
		*out = commitCodeOf(err)
	}
}

func commitCodeOf(err error) int16 {
	switch {
	case errors.Is(err, groupstate.ErrNotMember):
		return errIllegalGeneration
	case errors.Is(err, groupstate.ErrActive):
		return errUnknownMemberID
	case errors.Is(err, groupstate.ErrLimit):
		return errInvalidCommitOffsetSize
	}
	return groupCodeOf(err)
}

// committer returns the holder under which a request commits. That is 0 for a client
// outside the group, which may commit only while the group has no members.
func (c *call) committer(ctx context.Context, req *kmsg.OffsetCommitRequest) (holder groupstate.MemberID, code int16) {
	if req.Generation < 0 && req.MemberID == "" {
		return 0, groupCodeOf(c.checkGroup(ctx, Read, req.Group))
	}
	code = c.asMember(ctx, req.Group, false, func(g *liveGroup) int16 {
		_, code := g.check(now(), req.MemberID, req.Generation)
		if holder = g.holder; holder == 0 || g.phase == assigning || g.phase == fencing {
			return cmp.Or(code, errRebalanceInProgress)
		}
		return code
	})
	return holder, code
}

// slot converts an offset to a position, which also names the forced recoveries that
// the partition has been through.
func (c *call) slot(ctx context.Context, t *metastore.Topic, in kmsg.OffsetCommitRequestTopicPartition) (groupstate.Slot, error) {
	p, err := partitionOf(t, in.Partition)
	switch {
	case err != nil || in.Offset < 0:
		return groupstate.Slot{Index: p.Index, Position: tap.Oldest()}, err
	case in.Offset > maxOffset:
		return groupstate.Slot{}, refuse(errOffsetOutOfRange, "offset %d is too large", in.Offset)
	}
	at, err := fetch.Resume(ctx, c.host, p, tap.Position{})
	at.Offset = storage.Offset(in.Offset)
	return groupstate.Slot{Index: p.Index, Position: at}, err
}

// offsetFetch answers linearizably, and so on any node.
func (c *call) offsetFetch(ctx context.Context, req *kmsg.OffsetFetchRequest, resp *kmsg.OffsetFetchResponse) {
	var g *groupstate.Group
	err := c.checkGroup(ctx, Describe, req.Group)
	if err == nil {
		g, err = c.coordinator.stored(ctx, req.Group)
	}
	if err == nil { // the group may know a newer topic of the same name than this node does
		err = c.catchUp(ctx)
	}
	if resp.ErrorCode = groupCodeOf(err); err != nil && req.Version >= 2 {
		return
	}
	if req.Topics == nil && g != nil {
		req.Topics = c.committedPartitions(ctx, g)
	}
	for _, in := range req.Topics {
		var t *metastore.Topic
		failed := err
		if failed == nil {
			t, failed = c.topic(ctx, Describe, in.Topic)
		}
		out := kmsg.OffsetFetchResponseTopic{Topic: in.Topic}
		for _, index := range in.Partitions {
			at, failed := tap.Oldest(), failed
			if failed == nil {
				at, failed = c.committed(ctx, g, t, index)
			}
			if failed == errNoPartition { // as in Kafka, it merely has no offset
				failed = nil
			}
			out.Partitions = append(out.Partitions, kmsg.OffsetFetchResponseTopicPartition{
				Partition: index, Offset: int64(at.Offset), LeaderEpoch: -1, Metadata: new(""), ErrorCode: groupCodeOf(failed),
			})
		}
		resp.Topics = append(resp.Topics, out)
	}
}

// committed returns a group's position. Its offset is -1 if none is stored.
func (c *call) committed(ctx context.Context, g *groupstate.Group, t *metastore.Topic, index int32) (tap.Position, error) {
	p, err := partitionOf(t, index)
	stored := g.Topic(t.Incarnation)
	if err != nil || stored == nil || int(index) >= len(stored.Slots) {
		return tap.Oldest(), err
	}
	return fetch.Resume(ctx, c.host, p, stored.Slots[index].Position)
}

// committedPartitions lists the partitions that have an offset and that the client may see.
func (c *call) committedPartitions(ctx context.Context, g *groupstate.Group) (topics []kmsg.OffsetFetchRequestTopic) {
	for _, stored := range g.Topics {
		t, err := c.env.Meta.TopicByIncarnation(stored.Incarnation)
		if err != nil || t.State != metastore.TopicActive || !c.allowed(ctx, Describe, t.Name, "") {
			continue
		}
		out := kmsg.OffsetFetchRequestTopic{Topic: t.Name}
		for _, s := range stored.Slots {
			if !s.Position.IsOldest() {
				out.Partitions = append(out.Partitions, int32(s.Index))
			}
		}
		if len(out.Partitions) > 0 {
			topics = append(topics, out)
		}
	}
	return topics
}

// offsetDelete removes offsets in the topics that no member subscribes to.
func (c *call) offsetDelete(ctx context.Context, req *kmsg.OffsetDeleteRequest, resp *kmsg.OffsetDeleteResponse) {
	command := groupstate.Request{Op: groupstate.OpOverwrite, Group: req.Group}
	subscribed, err := c.subscriptions(ctx, &command)
	if resp.ErrorCode = groupCodeOf(err); err != nil {
		return
	}
	for _, in := range req.Topics {
		t, err := c.topic(ctx, Read, in.Topic)
		if err == nil && subscribed(t) {
			err = refuse(errGroupSubscribedToTopic, "a member subscribes to the topic")
		}
		out := kmsg.OffsetDeleteResponseTopic{Topic: in.Topic}
		var slots []groupstate.Slot
		for _, p := range in.Partitions {
			failed := err
			if failed == nil {
				_, failed = partitionOf(t, p.Partition)
			}
			if failed == nil {
				slots = append(slots, groupstate.Slot{Index: uint32(p.Partition), Position: tap.Oldest()})
			}
			out.Partitions = append(out.Partitions, kmsg.OffsetDeleteResponseTopicPartition{Partition: p.Partition, ErrorCode: groupCodeOf(failed)})
		}
		if resp.Topics = append(resp.Topics, out); len(slots) > 0 {
			command.Topics = append(command.Topics, groupstate.Topic{Incarnation: t.Incarnation, Slots: slots})
		}
	}
	if len(command.Topics) > 0 {
		_, err = c.coordinator.call(ctx, command)
	}
	if resp.ErrorCode = groupCodeOf(err); err != nil {
		resp.Topics = nil
	}
}

// subscriptions authorizes a deletion of offsets, and tells which topics it must spare.
func (c *call) subscriptions(ctx context.Context, command *groupstate.Request) (func(*metastore.Topic) bool, error) {
	if err := c.checkGroup(ctx, Delete, command.Group); err != nil {
		return nil, err
	}
	g, err := c.coordinator.stored(ctx, command.Group)
	if err == nil && g == nil {
		err = groupstate.ErrNotFound
	}
	return func(*metastore.Topic) bool { return len(g.Members) > 0 }, err
}
