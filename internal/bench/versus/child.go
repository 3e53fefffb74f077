package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
	"github.com/stelelog/stele/internal/bench/versus/slowdisk"
)

// spawn runs a job in a new process and a new directory below parent, and returns a result for each of its cells.
// It removes the directory, and keeps the output of each subject's last run.
func spawn(ctx context.Context, j job, parent, profile string) []result.Result {
	start := time.Now()
	var results []result.Result
	for _, cell := range j.cells() {
		results = append(results, result.Result{Cell: cell})
	}

	_ = os.MkdirAll(parent, 0o755) // if this fails, so does MkdirTemp
	dir, err := os.MkdirTemp(parent, j.cell.Subject+"-")
	if err == nil {
		err = errors.Join(spawnIn(ctx, j, dir, profile, &results), os.RemoveAll(dir), awaitDisk(parent))
	}

	for i := 0; i < len(results) && err != nil; i++ {
		results[i].Err = err.Error()
	}
	results[0].WallS = time.Since(start).Seconds()
	return results
}

// awaitDisk waits until syncs in dir are prompt, for up to 10 s. A file system that is mounted with
// discard frees deleted files after its next commit, which would stall the syncs of the next run.
func awaitDisk(dir string) error {
	const stall, calm, patience = 10 * time.Millisecond, 250 * time.Millisecond, 10 * time.Second
	f, err := os.CreateTemp(dir, "probe-")
	if err != nil {
		return err
	}
	start := time.Now()
	for stalled := start; err == nil && time.Since(stalled) < calm && time.Since(start) < patience; time.Sleep(stall) {
		began := time.Now()
		_, err = f.Write([]byte{0}) // a new size needs a commit
		err = errors.Join(err, f.Sync())
		if time.Since(began) > stall {
			stalled = time.Now()
		}
	}
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}

func spawnIn(ctx context.Context, j job, dir, profile string, results *[]result.Result) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cells, err := json.Marshal(j.cells())
	if err != nil {
		return err
	}

	log, err := os.Create(filepath.Join(filepath.Dir(dir), "last-"+j.cell.Subject+".log"))
	if err != nil {
		return err
	}
	defer log.Close()

	// The child has some time to report its own timeout.
	ctx, cancel := context.WithTimeout(ctx, j.timeout+5*time.Second)
	defer cancel()
	out := filepath.Join(dir, "result.json")
	cmd := exec.CommandContext(ctx, self, "-child", string(cells), "-dir", dir, "-out", out, "-timeout", j.timeout.String(),
		"-cpuprofile", profile)
	cmd.Stdout = log
	cmd.Stderr = log

	if limit := j.cell.DiskLimit; limit > 0 {
		err = slowdisk.Run(cmd, dir, float64(limit)*1e6)
	} else {
		err = cmd.Run()
	}
	if err != nil {
		return fmt.Errorf("child process: %w", err)
	}

	data, err := os.ReadFile(out)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, results)
}

// runChild is the main function of a process started by spawn. It does not close
// the subject, whose data is about to be removed.
func runChild(o options) error {
	var cells []result.Cell
	if err := json.Unmarshal([]byte(o.child), &cells); err != nil {
		return err
	}
	if len(cells) == 0 {
		return errors.New("-child has no cell")
	}
	for _, cell := range cells {
		if err := validate(cell); err != nil {
			return err
		}
	}

	if o.profile != "" {
		f, err := os.Create(o.profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}

	r := newRun(cells[0], o.dir)
	var err error
	if r.DiskLimit > 0 {
		r.dir, err = slowdisk.Mount(o.dir)
	}

	ctx, cancel := context.WithTimeout(context.Background(), o.timeout)
	defer cancel()
	var results []result.Result
	for i, cell := range cells {
		if i > 0 {
			r = r.next(cell)
		}

		// After a failure, the cluster is in no state for the later cells.
		if err == nil {
			err = r.measure(ctx)
		}
		if err != nil {
			r.Err = err.Error()
			r.Unsupported = errors.Is(err, errors.ErrUnsupported)
		}
		results = append(results, r.Result)
	}

	if s, ok := r.subject.(interface{ killProcesses() }); ok {
		s.killProcesses() // they would keep writing to the directory
	}

	data, err := json.Marshal(results)
	if err != nil {
		return err
	}
	return os.WriteFile(o.out, data, 0o644)
}
