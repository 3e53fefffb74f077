package backup

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
)

// reportEvery is the interval at which a restore logs its progress.
const reportEvery = 10 * time.Second

// A restoreMeter measures how far a restore has read its backups.
type restoreMeter struct {
	done   atomic.Int64 // bytes
	size   func() int64 // of all backups; nil if that is unknown
	outage func() error // see archiving.Chain; nil for other sources
}

// count returns a reader that adds what it reads from r to p, unless p is nil.
func (p *restoreMeter) count(r io.Reader) io.Reader {
	if p == nil {
		return r
	}
	return io.TeeReader(r, p)
}

func (p *restoreMeter) Write(b []byte) (int, error) {
	p.done.Add(int64(len(b)))
	return len(b), nil
}

// stall describes a restore that makes no progress.
func (p *restoreMeter) stall() error {
	stall := fmt.Errorf("it has read %d bytes, and waits for more", p.done.Load())
	if p.outage != nil {
		if cause := p.outage(); cause != nil {
			return fmt.Errorf("%w: %w", stall, cause)
		}
	}
	return stall
}

// reportProgress logs the progress until ctx ends, and lists a problem while there is none.
func (r *restore) reportProgress(ctx context.Context) {
	waiting := r.Problems.Track(problem.RestoreWaiting)
	defer waiting.End()

	p := &r.progress
	for before := int64(0); clock.Sleep(ctx, reportEvery, nil) == nil; {
		done := p.done.Load()
		fields := []zap.Field{zap.Int64("bytes_done", done)}
		if p.size != nil {
			fields = append(fields, zap.Int64("bytes_left", max(p.size()-done, 0)))
		}

		if done > before {
			waiting.End()
			r.Logger.Info("restoring", fields...)
		} else {
			stall := p.stall()
			waiting.Fail(problem.Subject{}, stall)
			r.Logger.Warn("the restore is waiting", append(fields, zap.Error(stall))...)
		}
		before = done
	}
}
