package rsm

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
)

// ErasurePolls calls check soon after a start and then several times per step of erasure, until ctx ends.
// It returns at once if erasure is off.
func ErasurePolls(ctx context.Context, env *ext.Env, check func()) {
	for pause := 30 * time.Second; env.ErasureStep > 0 && clock.Sleep(ctx, pause, nil) == nil; {
		check()
		pause = min(env.ErasureStep/8, 10*time.Minute)
	}
}

// eraseLog replaces old commands and snapshots by new snapshots. The leader of the commands decides when, lets one
// replica at a time do it, and reports it if that keeps failing.
func (r *Replica[R]) eraseLog(ctx context.Context) {
	l := r.log
	ErasurePolls(ctx, &l.env, func() {
		due, err := l.host.Loader.Roll(ctx, l.partition(commands), true)
		if due {
			_, err = l.host.Loader.Roll(ctx, l.partition(snapshots), false)
		}

		// A snapshot would overtake the load. The log stays due, and is erased when the load has ended.
		var loading bool
		if due && err == nil {
			loading, err = r.isLoading(ctx)
		}
		if loading {
			return
		}

		if due && err == nil {
			err = r.Snapshot(ctx)
		}

		// The log is trimmed to the snapshot before the last, which must be in the new segments too.
		if due && err == nil && !r.mayDeferSnapshot() {
			err = r.Snapshot(ctx)
		}
		if due && err != nil && ctx.Err() == nil {
			r.logger.Warn("cannot erase old commands; trying again later", zap.Error(err))
		}
	})
}

// loadPatience is the number of steps for which erasure waits for a load that writes no chunk.
const loadPatience = 2

// isLoading reports whether the machine is empty, and some replica seems to be loading it.
func (r *Replica[R]) isLoading(ctx context.Context) (bool, error) {
	if p := r.progress(); !p.isEmpty() {
		return false, nil
	}

	loads, err := r.log.listLoads(ctx)
	if err != nil {
		return false, err
	}

	now := r.log.env.Time.Now()
	for _, load := range loads.byID {
		if load.isRunning(now, loadPatience*r.log.env.ErasureStep) {
			return true, nil
		}
	}
	return false, nil
}

// mayDeferSnapshot reports whether the second snapshot of an erasure waits until the log is due again. Two in a row
// would trim the last one that the host's other builds can read.
func (r *Replica[R]) mayDeferSnapshot() bool {
	p := r.progress()

	// A trimmed log of two entries counts as erased, although the first may be a load.
	dueAgain := p.previous.next == 0 || p.next-p.previous.next > 2
	return r.hostFormat && dueAgain
}
