package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// A JobKeeper keeps rows and a queue of jobs, and changes both in one transaction.
type JobKeeper interface {
	// OpenJobs prepares that many rows and an empty queue. The subject may tune itself for the cell.
	OpenJobs(ctx context.Context, cell result.Cell, rows int) (jobQueue, error)
}

// A jobQueue is the result of OpenJobs. Its methods are safe for concurrent use.
type jobQueue interface {
	// commit sets a row to a value and adds a job with that value. It returns when a quorum has synced both.
	commit(ctx context.Context, caller, row int, value []byte) error
	// decide is like commit, but first reads the row and the two after it. The transaction depends on all three.
	decide(ctx context.Context, caller, row int, value []byte) error
	// fill adds n empty jobs.
	fill(ctx context.Context, n int) error
	// work starts workers that pass each job to handle and then complete it. They end with the subject.
	work(ctx context.Context, handle func(value []byte)) error
	// pending returns the number of jobs whose completion is not stored.
	pending(ctx context.Context) (int64, error)
	describe(mode string) (api, note string)
}

const (
	// rowsPerCaller is how many rows each caller updates in turn. No two share one, so nothing waits for a lock.
	rowsPerCaller = 100
	// jobWorkers and backlogWorkers are the numbers of jobs that may run at once in the modes commit and backlog.
	jobWorkers     = 300
	backlogWorkers = 2100
)

func workersFor(cell result.Cell) int {
	if cell.Mode == "backlog" {
		return backlogWorkers
	}
	return jobWorkers
}

func (r *run) openJobs(ctx context.Context) (jobQueue, error) {
	keeper, err := as[JobKeeper](r.subject)
	if err != nil {
		return nil, err
	}
	q, err := keeper.OpenJobs(ctx, r.Cell, r.Inflight*rowsPerCaller)
	if err != nil {
		return nil, err
	}

	var note string
	r.API, note = q.describe(r.Mode)
	r.Note += result.ModeNote + note
	return q, nil
}

// commitJobs measures transactions that update a row and add a job. It counts the jobs that start, and their
// time since the call.
func (r *run) commitJobs(ctx context.Context) error {
	q, err := r.openJobs(ctx)
	if err != nil {
		return err
	}

	var started atomic.Int64
	var latency atomic.Pointer[histogram]
	err = q.work(ctx, func(value []byte) {
		if h := latency.Load(); h != nil {
			h.add(time.Since(dueTime(value)))
		}
		started.Add(1)
	})
	if err != nil {
		return err
	}

	l := r.startBlocking(ctx, r.API, func(caller, i int, value []byte) error {
		value = slices.Clone(value)
		binary.LittleEndian.PutUint64(value, uint64(time.Since(processStart)))
		return q.commit(ctx, caller, caller*rowsPerCaller+i%rowsPerCaller, value)
	})
	if err := r.observe(ctx, l, &started, &latency); err != nil {
		return err
	}

	r.Extra["lag_records"] = float64(l.acked.Load() - started.Load())
	if err := awaitCompletion(ctx, q, &started, l.acked.Load()); err != nil {
		return err
	}
	r.setLatency(latency.Load()) // now includes the jobs that were still under way
	return l.err()
}

// decideJobs measures transactions that read three rows, update one and add a job. No worker runs.
func (r *run) decideJobs(ctx context.Context) error {
	q, err := r.openJobs(ctx)
	if err != nil {
		return err
	}
	return r.blocking(ctx, r.API, func(caller, i int, value []byte) error {
		return q.decide(ctx, caller, caller*rowsPerCaller+i%(rowsPerCaller-2), value)
	})
}

// workBacklog measures the time from the start of the workers until a backlog of empty jobs is completed.
func (r *run) workBacklog(ctx context.Context) error {
	q, err := r.openJobs(ctx)
	if err != nil {
		return err
	}
	n := r.backlog()
	if err := inBatches(n, func(from, to int) error { return q.fill(ctx, to-from) }); err != nil {
		return err
	}

	var started atomic.Int64
	meter := startMeter(r.dir)
	if err := q.work(ctx, func([]byte) { started.Add(1) }); err != nil {
		return err
	}

	err = awaitCompletion(ctx, q, &started, int64(n))
	r.setUsage(meter(), int64(n))
	return err
}

// awaitCompletion waits until n jobs have started and none is pending. It asks the subject only at the end, because that is work too.
func awaitCompletion(ctx context.Context, q jobQueue, started *atomic.Int64, n int64) error {
	if err := poll(ctx, time.Millisecond, func() bool { return started.Load() >= n }); err != nil {
		return fmt.Errorf("%d of %d jobs have started: %w", started.Load(), n, err)
	}

	for {
		left, err := q.pending(ctx)
		if err != nil || left == 0 {
			return err
		}
		if err := sleep(ctx, 10*time.Millisecond); err != nil {
			return fmt.Errorf("%d jobs are pending: %w", left, err)
		}
	}
}
