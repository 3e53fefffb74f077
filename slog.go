package stele

import (
	"log/slog"

	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele/internal/node/zapslog"
)

// NewSlogCore returns a zap core that forwards every entry to h:
//
//	zap.New(stele.NewSlogCore(slog.Default().Handler()))
//
// To use slog for a node, set Config.LogHandler instead.
//
// h decides which levels are enabled. Zap's levels above Error map to slog.LevelError+4, +8 and
// +12. Fields become typed attributes: durations, times and errors keep their types, a Stringer
// becomes a string, an object or namespace a group, and an array a slice. The logger's name is
// the attribute "logger" and a stack trace is "stacktrace". The caller, if zap records it, is
// the record's source. Fields added by With are converted once.
//
// h is called concurrently, with context.Background().
func NewSlogCore(h slog.Handler) zapcore.Core { return zapslog.NewCore(h) }
