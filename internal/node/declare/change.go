package declare

import (
	"context"
	"errors"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/settingrecord"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// errChanged replaces metastore.ErrStale, because another attempt can succeed.
var errChanged = raftlog.Retry(errors.New("the settings were changed concurrently"))

// A change writes new settings, and then records that they are the program's. An interrupted change is
// resumed instead of planned again. It may have taken effect, and an operator may have restored the old
// value since, which a new plan would take for the program's and overwrite.
type change struct {
	fields        []string
	write         func(context.Context) error // nil once it has succeeded
	during, after string                      // the stored forms of the plan's records
}

// finishChange completes t.unfinished, if there is one. It keeps the change only after an error that may pass.
func (t *target[C]) finishChange(ctx context.Context, meta *metastore.Store, log *zap.Logger) (err error) {
	c := t.unfinished
	if c == nil {
		return nil
	}
	defer func() {
		if err == nil || raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
			t.unfinished = nil
		}
	}()

	if c.write != nil {
		if err := c.write(ctx); err != nil {
			return err
		}
		c.write = nil
		log.Info("applied the declared settings", zap.Strings("settings", c.fields))
	}
	return meta.SwapSetting(ctx, settingrecord.Key(t.topic, t.queue), c.during, c.after)
}

// swapTopic replaces a topic's configuration from with to, or else returns metastore.ErrStale.
func swapTopic(ctx context.Context, meta *metastore.Store, topic storage.Incarnation, from, to topicConfig) error {
	var changed error
	_, err := meta.UpdateTopic(ctx, topic, func(c *topicConfig) {
		changed = metastore.ErrStale
		if *c == from {
			*c = to
			changed = nil
		}
	})
	if err != nil {
		return err
	}
	return changed
}
