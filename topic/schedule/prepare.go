package schedule

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// A step adds an item, or in the commit of a key-value store may cancel one.
type step = access.Step[Item]

// prepareCommit returns the scheduler's part of a key-value store's commit.
func (s *Scheduler) prepareCommit(ctx context.Context, steps []step, barrier func(context.Context) error) ([]byte, error) {
	all, now, err := s.prepare(ctx, "ops", steps, barrier)
	if err != nil {
		return nil, err
	}

	// The time of delivery could be much later than the change that the record tells of.
	for i := range all {
		if it := &all[i]; it.DueNow() && it.Record.Timestamp.IsZero() {
			it.Record.Timestamp = s.env.Clock.Now()
		}
	}
	return schedulestate.Commit(all, now), nil
}

// prepare checks steps and converts them for the store. Errors call them list. If one has a time of day or recurs, it
// also returns the cluster's time, in Unix ms. barrier brings the node's metadata up to date.
func (s *Scheduler) prepare(ctx context.Context, list string, steps []step, barrier func(context.Context) error) ([]schedulestate.Item, uint64, error) {
	now, err := s.now(ctx, steps)
	if err != nil {
		return nil, 0, err
	}

	// An item that is addressed to an earlier topic of its name would be discarded when it is due.
	if slices.ContainsFunc(steps, func(st step) bool { return !st.Cancels }) {
		if err := barrier(ctx); err != nil {
			return nil, 0, err
		}
	}

	all := make([]schedulestate.Item, len(steps))
	size := 0
	var last metastore.Topic
	for i, st := range steps {
		if st.Cancels {
			all[i].ID = st.Item.ID
			err = checkID(ctx, "", st.Item.ID)
		} else {
			all[i], err = s.prepareItem(ctx, list, st, now, &last)
		}
		if err != nil {
			return nil, 0, admit.At(st.Index, err)
		}
		size += all[i].Record.Size() + len(all[i].ID) + len(all[i].Repeat) + itemOverhead
	}

	if size > MaxAddSize {
		return nil, 0, &stele.TooLargeError{Record: -1, Size: size, Max: MaxAddSize}
	}
	return all, uint64(max(now.Continued().UnixMilli(), 0)), nil
}

// prepareItem checks and converts one item. t is the topic of the item before, and becomes that of this one.
func (s *Scheduler) prepareItem(ctx context.Context, list string, st step, now clustertime.Reading, t *metastore.Topic) (schedulestate.Item, error) {
	it := *st.Item
	err := it.check(list, st.Index, now.Wall())
	if err == nil && it.Repeat != "" {
		it.At, err = schedulestate.FirstOccurrence(fmt.Sprintf("%s[%d].Repeat", list, st.Index), it.Repeat, now.Continued())
		it.Repeat = schedulestate.Portable(it.Repeat)
	} else { // the occurrences of a recurring item belong to no caller's trace
		it.Record = s.env.Propagator.Carry(ctx, it.Topic, []stele.Record{it.Record})[0]
	}
	admit.DropSkipHeaders(ctx, &it.Record)

	if err == nil && (t.Name == "" || it.Topic != t.Name) {
		*t, err = s.router.Topic(ctx, it.Topic)
	}
	if err == nil {
		err = cmp.Or(s.env.Admit.Check(ctx, t, it.Record), outbox.CheckLost(t, it.partitions(t)...))
	}
	if err != nil {
		return schedulestate.Item{}, err
	}

	stored := it.stored(t)
	switch {
	case it.Repeat != "":
	case it.At.After(now.Wall()):
		stored.At = schedulestate.OnWall(stored.At)
	default:
		stored.At = 0 // it has passed, or is not set
	}
	return stored, nil
}

// now returns the cluster's time of day, if any item has one to compare with it.
func (s *Scheduler) now(ctx context.Context, steps []step) (clustertime.Reading, error) {
	if !slices.ContainsFunc(steps, func(st step) bool { return !st.Item.At.IsZero() || st.Item.Repeat != "" }) {
		return clustertime.Reading{}, nil
	}
	return s.env.Time.Fetch(ctx)
}

// check validates the item at index i of the argument list.
func (it *Item) check(list string, i int, now time.Time) error {
	invalid := func(field, value, allowed string) error {
		return &metastore.InvalidError{Field: fmt.Sprintf("%s[%d].%s", list, i, field), Value: value, Allowed: allowed}
	}

	switch {
	case len(it.ID) > MaxIDSize:
		return invalid("ID", fmt.Sprint(len(it.ID), " bytes"), fmt.Sprint("at most ", MaxIDSize, " bytes"))
	case it.After > MaxDelay:
		return invalid("After", it.After.String(), "at most 3,660 days")
	case it.Repeat != "" && it.ID == "":
		return invalid("ID", "empty", "a name, since Repeat is set")
	case it.Repeat != "" && (it.After != 0 || !it.At.IsZero()):
		return invalid("Repeat", fmt.Sprintf("%.80q", it.Repeat), "empty if At or After is set")
	case it.At.IsZero():
	case it.After != 0:
		return invalid("After", it.After.String(), "0 if At is set")
	case it.At.Unix() < 0 || it.At.Unix() > now.Add(MaxDelay).Unix(): // Time.After would overflow near math.MaxInt64 seconds
		return invalid("At", it.At.UTC().Format(time.RFC3339), "a time from 1970 to 3,660 days ahead")
	}
	return nil
}

// partitions returns those of t to which the item may go. Without a key, that is decided when it is due.
func (it *Item) partitions(t *metastore.Topic) []metastore.Partition {
	if it.Record.Key == nil {
		return t.Partitions
	}
	return t.Partitions[topic.PartitionOf(it.Record.Key, uint32(len(t.Partitions))):][:1]
}

func (it *Item) stored(t *metastore.Topic) schedulestate.Item {
	const roundUp = time.Millisecond - 1
	return schedulestate.Item{
		ID:     it.ID,
		Topic:  schedulestate.Topic{Incarnation: t.Incarnation, Partitions: uint32(len(t.Partitions))},
		Record: it.Record,
		At:     uint64(max(it.At.Add(roundUp).UnixMilli(), 0)),
		Delay:  uint64((max(it.After, 0) + roundUp).Milliseconds()),
		Repeat: it.Repeat,
	}
}
