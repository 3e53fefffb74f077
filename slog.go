package stele

import (
	"log/slog"

	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele/internal/node/zapslog"
)

// NewSlogCore returns a core that hands every entry to h, for a host that logs
// with log/slog and has things to say to zap:
//
//	zap.New(stele.NewSlogCore(slog.Default().Handler()))
//
// A node takes the handler itself: see Config.LogHandler.
//
// h decides which levels are enabled; zap's levels above Error come as
// slog.LevelError+4, +8 and +12. Fields become attributes with their types:
// durations, times and errors as such, a Stringer as its text, an object or a
// namespace as a group, an array as a slice. The name of the logger is the
// attribute "logger", a stack trace "stacktrace", and the caller, if zap was
// asked for it, is the record's source. What a With adds is converted once.
//
// h is called with context.Background(), from many goroutines.
func NewSlogCore(h slog.Handler) zapcore.Core { return zapslog.NewCore(h) }
