package zapslog

import (
	"context"
	"log/slog"

	"go.uber.org/zap"
)

// Default returns the logger of a component that was given none. It sends warnings and errors to
// slog.Default, so that lost work leaves a trace while a healthy program prints nothing.
func Default() *zap.Logger {
	return zap.New(NewCore(defaultHandler{derive: func(h slog.Handler) slog.Handler { return h }}), zap.AddCaller())
}

// defaultHandler looks up slog.Default for each entry, because a program may set it after it has opened a node.
type defaultHandler struct {
	derive func(slog.Handler) slog.Handler // adds the attributes and groups so far
}

func (d defaultHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn && slog.Default().Enabled(ctx, level)
}

func (d defaultHandler) Handle(ctx context.Context, r slog.Record) error {
	return d.derive(slog.Default().Handler()).Handle(ctx, r)
}

func (d defaultHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return defaultHandler{derive: func(h slog.Handler) slog.Handler { return d.derive(h).WithAttrs(attrs) }}
}

func (d defaultHandler) WithGroup(name string) slog.Handler {
	return defaultHandler{derive: func(h slog.Handler) slog.Handler { return d.derive(h).WithGroup(name) }}
}
