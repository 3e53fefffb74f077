package scan

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// ErrIncomplete reports that a reader with Config.RequireComplete cannot build a view that matches its
// topic. The error that wraps it says why, and what to do. The outcome is Refused.
var ErrIncomplete = raftlog.Refused(errors.New("topic: the view would not match the topic"))

// checkCompleteness rejects the settings that would leave records out of a complete view.
func (c *Config) checkCompleteness() error {
	switch {
	case c.RequireComplete && c.SkipRemoved:
		return invalid.Field("TopicReaderConfig.SkipRemoved", true, "false with RequireComplete")
	case c.RequireComplete && c.Start != topic.FromStart():
		return invalid.Field("TopicReaderConfig.Start", "a later position", "FromStart with RequireComplete")
	}
	return nil
}

// requireComplete checks that a view which is at positions can be made equal to t, and fixes the
// start of the partitions that it has not begun. positions may have more partitions than t.
func (r *Reader) requireComplete(ctx context.Context, t *metastore.Topic, positions []ext.Position) error {
	return fetch.Each(ctx, len(positions), func(ctx context.Context, i int) error {
		name := topic.TopicPartition{Topic: t.Name, Partition: uint32(i)}
		at := positions[i]

		switch {
		case i >= len(t.Partitions) && at.Offset > 0: // a forced recovery has undone its addition
			return lostInRecovery(name, ext.Position{}, at)
		case i >= len(t.Partitions):
			return nil
		case !at.IsOldest():
			return r.requireSameHistory(ctx, fetch.Place{Topic: t, Index: name.Partition}, at)
		case t.Config.Compact:
			return nil
		}

		b, err := fetch.Begin(ctx, r.source, t, name.Partition)
		if err != nil {
			return err
		}
		if b.At.Offset > 0 {
			return fmt.Errorf("%w: the first %d records of %v have been removed; "+
				"continue from a view and cursor that another node has saved, or read without RequireComplete "+
				"to accept a partial view; a state machine needs no old records", ErrIncomplete, b.At.Offset, name)
		}

		positions[i] = b.At
		return nil
	})
}

// requireSameHistory checks that the partition still has the history that led to a saved position.
func (r *Reader) requireSameHistory(ctx context.Context, place fetch.Place, saved ext.Position) error {
	name := topic.TopicPartition{Topic: place.Topic.Name, Partition: place.Index}

	resumed, err := fetch.ResumeRetrying(ctx, r.source, place.Partition(), saved)
	if err != nil {
		return request.Wrap(fmt.Sprintf("find the position in %v", name), err)
	}
	if resumed.Offset < saved.Offset {
		return lostInRecovery(name, resumed, saved)
	}
	return nil
}

func lostInRecovery(name topic.TopicPartition, resumed, saved ext.Position) error {
	return fmt.Errorf("%w: a forced recovery has lost offsets %d to %d of %v, which the cursor had passed; "+
		"keep the saved view, which may be their only copy; build a new one without a cursor, "+
		"or read once without RequireComplete to continue with the lost records in the view",
		ErrIncomplete, resumed.Offset, saved.Offset-1, name)
}
