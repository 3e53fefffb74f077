package hostcall

import (
	"errors"
	"strings"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

func (s *Site) logger(log *zap.Logger) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return core{c, s} }))
}

// core guards the host's zapcore.Core.
type core struct {
	zapcore.Core
	site *Site
}

func (c core) Enabled(level zapcore.Level) (enabled bool) {
	c.site.Run(func() { enabled = c.Core.Enabled(level) })
	return enabled
}

func (c core) With(fields []zapcore.Field) zapcore.Core {
	c.site.Run(func() { c.Core = c.Core.With(fields) })
	return c
}

// Check lets the host's core choose the destinations, which preserves its
// sampling, hooks and tees.
func (c core) Check(e zapcore.Entry, outer *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	var inner *zapcore.CheckedEntry
	c.site.Run(func() { inner = c.Core.Check(e, nil) })
	if inner == nil {
		return outer
	}
	return outer.AddCore(inner.Entry, checkedCore{c, inner})
}

// checkedCore writes one entry that the host's core has accepted.
type checkedCore struct {
	core
	entry *zapcore.CheckedEntry
}

// Write returns failures and panics, which zap prints to the logger's ErrorOutput.
func (c checkedCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	return c.site.Do(func() error {
		var failure strings.Builder
		c.entry.Entry = e // now with caller and stack
		c.entry.ErrorOutput = zapcore.AddSync(&failure)
		c.entry.Write(fields...)
		if failure.Len() > 0 {
			return errors.New(strings.TrimSpace(failure.String()))
		}
		return nil
	})
}
