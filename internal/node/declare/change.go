package declare

import (
	"context"
	"errors"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/queue/settingrecord"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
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

// checkCurrent returns metastore.ErrStale if another node has finished c, or begun another change. The settings
// do not show that, because an operator may have restored the old values since.
func (t *target[C]) checkCurrent(ctx context.Context, meta *metastore.Store, c *change) error {
	if err := meta.Barrier(ctx); err != nil {
		return err
	}

	setting, err := t.record(meta)
	if err == nil && setting != c.during {
		return metastore.ErrStale
	}
	return err
}
