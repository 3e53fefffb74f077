package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// A runner executes jobs one at a time and outputs their results.
type runner struct {
	options
	machine  result.Machine
	locked   *os.File
	lockedAt time.Time
}

// runParts continues after a failed run and reports the number of failures at the
// end. A mode that a subject does not support is not a failure.
func (r *runner) runParts(ctx context.Context, parts []part) error {
	if err := os.MkdirAll(r.dir, 0o755); err != nil {
		return err
	}
	if err := r.appendOutput(nil); err != nil { // fail before the first run
		return err
	}
	failures := 0
	for _, p := range parts {
		start := time.Now()
		results, err := r.runJobs(ctx, p.jobs)
		if !r.json {
			printSummary(os.Stdout, results)
		}
		fmt.Fprintf(os.Stderr, "%s: %d runs in %.0f s\n", p.name, len(results), time.Since(start).Seconds())
		if err != nil {
			return err
		}
		for _, res := range results {
			if res.Err != "" && !res.Unsupported {
				failures++
			}
		}
	}
	if failures > 0 {
		return fmt.Errorf("%d runs failed", failures)
	}
	return nil
}

func (r *runner) runJobs(ctx context.Context, jobs []job) (results []result.Result, err error) {
	speeds := diskSpeeds{}
	for i := 0; i < len(jobs); i++ {
		j := jobs[i]
		if err := r.renewLock(); err != nil {
			return results, err
		}
		if r.quiet > 0 && j.retries > 0 {
			r.awaitQuiet(ctx)
		}

		ran, err := r.runJob(ctx, j, speeds)
		if ctx.Err() != nil {
			return results, context.Cause(ctx)
		}
		if err != nil {
			return results, err
		}

		noisy := false
		for _, res := range ran {
			res.Noisy = res.Err == "" && r.quiet > 0 && res.OtherCPU > r.quiet
			noisy = noisy || res.Noisy
			results = append(results, res)
			if err := r.output(res); err != nil {
				return results, err
			}
		}

		if noisy && j.retries > 0 {
			j.retries--
			jobs = append(jobs, j)
		}
	}
	return results, nil
}

// runJob returns an error instead of results if the disk does not keep to its limit.
func (r *runner) runJob(ctx context.Context, j job, speeds diskSpeeds) (results []result.Result, err error) {
	var speed result.DiskSpeed
	dir := r.dir
	if j.cell.DiskLimit > 0 {
		dir = cmp.Or(r.imageDir, dir)
	}
	if j.cell.HasSubject() {
		speed, err = speeds.before(j, func(probe job) result.Result { return spawn(ctx, probe, dir, "")[0] })
		if err != nil {
			return nil, err
		}
	}

	results = spawn(ctx, j, dir, r.profile)
	for i := range results {
		res := &results[i]
		res.Machine = r.machine
		res.Disk = cmp.Or(res.Disk, speed)
		res.Disk.InMemory = inMemory(dir)
	}
	return results, nil
}

// output writes a result as a line of JSON.
func (r *runner) output(res result.Result) error {
	line, err := json.Marshal(res)
	if err != nil {
		return err
	}

	if r.json {
		fmt.Printf("%s\n", line)
	}
	return r.appendOutput(append(line, '\n'))
}

func (r *runner) appendOutput(line []byte) error {
	if r.out == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(r.out), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(r.out, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(line)
	return errors.Join(err, f.Close())
}

// renewLock acquires the lock file. After the hold time it lets other processes go first.
func (r *runner) renewLock() (err error) {
	if r.lock == "" || (r.locked != nil && time.Since(r.lockedAt) < r.hold) {
		return nil
	}
	if r.locked != nil {
		r.locked.Close()
		time.Sleep(100 * time.Millisecond)
	}
	if r.locked, err = os.OpenFile(r.lock, os.O_CREATE|os.O_RDWR, 0o666); err != nil {
		return err
	}
	err = lockFile(r.locked)
	r.lockedAt = time.Now()
	return err
}

// awaitQuiet waits up to a minute for the machine to become idle.
func (r *runner) awaitQuiet(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		meter := startMeter(r.dir)
		err := sleep(ctx, 400*time.Millisecond)
		if u := meter(); err != nil || u.percentOfMachine(u.busy) < r.quiet {
			return
		}
	}
}
