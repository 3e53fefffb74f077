package service

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/raftlog"
)

// longestStartPause bounds the pause between two attempts at a step of the start.
const longestStartPause = 10 * time.Second

// retry calls step until it succeeds, again rejects its error, or ctx ends. It logs each new reason
// for waiting, and lists the last as a problem of a kind. If ctx ends, the error matches both the last
// one of step and ctx.Err().
func retry(ctx context.Context, node *stele.Node, kind *problem.Kind, again func(error) bool, step func(context.Context) error) error {
	log, waiting := node.Internals().Logger, node.Internals().Problems.Track(kind)
	defer waiting.End()
	logged := ""
	for n := 0; ; n++ {
		err := step(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			if !again(err) {
				return err
			}
			waiting.Fail(problem.Subject{}, err)
			if err.Error() != logged {
				log.Warn("the application cannot start yet", zap.Error(err))
				logged = err.Error()
			}
			pause := backoff.Nth(n, firstPause, longestStartPause)
			if clock.Sleep(ctx, clock.System(), pause, nil) == nil {
				continue
			}
		}
		if errors.Is(err, ctx.Err()) {
			return err
		}
		return fmt.Errorf("%w: %w", err, ctx.Err())
	}
}

// mayPass reports whether err is an error of Stele whose outcome is Retry or Unknown.
func mayPass(err error) bool {
	return errors.Is(err, raftlog.ErrRetry) || errors.Is(err, raftlog.ErrOutcomeUnknown)
}
