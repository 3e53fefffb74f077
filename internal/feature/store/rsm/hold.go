package rsm

import (
	"context"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/machine/hold"
	"github.com/stelelog/stele/internal/feature/backup/cut"
	"github.com/stelelog/stele/storage"
)

const (
	// holdCheck is the interval at which a replica that catches up looks at the end of the log.
	holdCheck = time.Second
	// maxHold is how long a hold outlasts the last progress, so that a replica that hangs or cannot keep up does
	// not fill the disks.
	maxHold = time.Hour
)

// A catchUp tracks the progress of a replica that holds the log.
type catchUp struct {
	restored uint64         // bytes read from snapshots
	lag      storage.Offset // the least since the last of those bytes
	advanced time.Time      // monotonic
}

// observe notes progress if the replica has read more of a snapshot, or is nearer to the log's end than before.
// Applying entries is not enough, because the log may grow faster.
func (c *catchUp) observe(now time.Time, restored uint64, lag storage.Offset) {
	if restored != c.restored || lag < c.lag {
		*c = catchUp{restored: restored, lag: lag, advanced: now}
	}
}

// A countingReader adds the bytes that it reads to a count.
type countingReader struct {
	from  io.Reader
	count *atomic.Uint64
}

func (r countingReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.count.Add(uint64(n))
	return n, err
}

// holdLog keeps the entries from an offset on that r has not applied from being trimmed, until r has
// caught up or release is called. That keeps the snapshots too, because Log.trim begins with the commands.
// After a crash the hold lasts until it expires, so it must not cover what a snapshot replaces: a
// node that keeps crashing would stop all trimming.
// Unless atOnce is set, the hold begins after holdCheck, so that a quick start writes nothing.
func (r *Replica[R]) holdLog(ctx context.Context, from storage.Offset, atOnce bool) (release func()) {
	l := r.log
	lease := cut.Request{Backup: l.env.Rand(), Name: fmt.Sprint(cut.MachineLease, l.env.Node)}
	send := func(ctx context.Context, op cut.Op) error {
		ctx, cancel := clock.CancelAfter(ctx, l.env.CallTimeout)
		defer cancel()
		next, _ := r.applied()
		lease.Op = op
		lease.From = max(next, from)
		_, err := cut.Call(ctx, l.host, l.Commands(), lease)
		return err
	}

	ctx, release = context.WithCancel(ctx)
	var renewed time.Time // monotonic
	renew := func() {
		if now := time.Now(); now.Sub(renewed) > hold.TTL/5 && send(ctx, cut.OpRenew) == nil {
			renewed = now
		}
	}
	if atOnce {
		renew()
	}

	l.host.Go(func() {
		defer release()
		seen := catchUp{lag: math.MaxInt64, advanced: time.Now()}
		for end := storage.Offset(0); clock.Sleep(ctx, holdCheck, nil) == nil; {
			next, serving := r.applied()
			if (serving && next >= end) || time.Since(seen.advanced) >= maxHold {
				break
			}

			renew()
			if _, current, err := l.bounds(ctx, commands); err == nil {
				end = current
				seen.observe(time.Now(), r.restoredBytes.Load(), end-next)
			}
		}

		if lease.Op != 0 {
			_ = send(l.env.Life, cut.OpRelease) // otherwise it expires
		}
	})
	return release
}

// applied returns the offset of the next entry to apply, and whether r serves.
func (r *Replica[R]) applied() (next storage.Offset, serving bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.applied, r.mu.service != nil
}
