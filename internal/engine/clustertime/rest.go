package clustertime

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Each checkpoint costs several syncs, which wear out the flash card of a small device. So a sole member rests:
// it saves the line only every restFor, while all of this holds:
//
//   - Nothing measures a duration. With a clock that is behind after a restart, the time since the checkpoint is lost.
//   - Nothing has been written since the checkpoint, so that append times are at most a tick ahead of the time that resumes.
//   - The line has not been corrected, and waits neither for downtime to count nor for the clock to be set.
//
// Close ends a rest. Before a power loss, it has the effect of a longer outage,
// on a node that has no use for the length of an outage.
const restFor = time.Hour

// A mark stands for all that the node has written, apart from settings and heartbeats. Any other write changes it.
type mark struct {
	changes uint64        // of the metadata
	entries storage.Index // the sum of the replicas' last indexes
}

func (c *Clock) mark() (m mark) {
	m.changes, _ = c.env.Meta.Watch()
	for _, r := range c.env.Replicas.All() {
		m.entries += r.Group.Log().Position().LastIndex
	}
	return m
}

// mayRest reports whether the leader need not save its line. saved may be nil.
func (k *keeper) mayRest(next, saved *line, written mark) bool {
	switch {
	case len(k.env.Meta.Members()) != 1, time.Since(k.savedAt) >= restFor:
		return false
	case written != k.savedMark:
		return false
	case saved == nil || saved.revision != next.revision || next.hold != 0 || next.doubt() > 0:
		return false
	}
	return !slices.ContainsFunc(k.env.Meta.Topics(), k.measuresTime) && !k.inUse()
}

// measuresTime reports whether the metadata gives a topic a duration.
//
// TombstoneAge is left out, or no device with a compacted topic could rest. If it ends late, tombstones and
// superseded records stay a little longer, which every reader must expect anyway.
func (c *Clock) measuresTime(t metastore.Topic) bool {
	_, attachments := c.env.Meta.Attachments(t.Incarnation)
	delays := slices.ContainsFunc(attachments, func(a metastore.Attachment) bool { return a.Delay > 0 })
	ages := t.Config.Retention.Age > 0 || t.Config.DeduplicationWindow > 0
	lags := t.Config.MinCompactionLag > 0 || t.Config.MaxCompactionLag > 0
	inGrace := t.State != metastore.TopicActive

	return reserved.HoldsMachine(&t) || delays || ages || lags || inGrace
}

// EndRest saves the line if the node rests, and otherwise returns at once. Call it before a write that may start the
// first duration, because the power can fail before Run notices that write. c may be nil.
func (c *Clock) EndRest(ctx context.Context) {
	if c == nil || !c.resting.Load() {
		return
	}

	// Run repeats a save that fails, or that overtakes a newer one.
	_ = c.save(ctx, c.current.Load().lineAt(time.Now()))
	c.resting.Store(false)
}

// EndRestFor calls EndRest if a topic has a duration.
func (c *Clock) EndRestFor(ctx context.Context, t metastore.Topic) {
	if c.measuresTime(t) {
		c.EndRest(ctx)
	}
}

func (c *Clock) save(ctx context.Context, l *line) error {
	ctx, cancel := clock.CancelAfter(ctx, callTimeout)
	defer cancel()
	return c.env.Meta.SetSetting(ctx, settingKey, string(l.append(nil)))
}
