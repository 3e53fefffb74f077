package main

import (
	"context"
	"fmt"
	"runtime/debug"
	"time"
)

// allocatedMiB returns the disk space of the files below dir.
func allocatedMiB(dir string) (total float64, err error) {
	err = forEachFile(dir, func(path string) error {
		size, err := allocatedBytes(path)
		total += float64(size) / mib
		return err
	})
	return total, err
}

// restart writes a backlog, closes all nodes, and measures the time from reopening
// them until a write is acknowledged.
func (r *run) restart(ctx context.Context) error {
	if _, err := r.fill(ctx); err != nil {
		return err
	}
	r.Extra["loaded_records"] = r.Extra["loaded"]
	r.Extra["loaded_mib"] = r.Extra["loaded"] * float64(r.ValueSize) / mib
	start := time.Now()
	if err := r.stop(); err != nil {
		return fmt.Errorf("close: %w", err)
	}
	r.Extra["close_s"] = time.Since(start).Seconds()
	var err error
	if r.Extra["disk_mib"], err = allocatedMiB(r.dir); err != nil {
		return err
	}

	debug.FreeOSMemory()
	resetPeakRSS()
	meter := startMeter(r.dir)
	if err := r.start(ctx); err != nil {
		return fmt.Errorf("reopen: %w", err)
	}
	r.Extra["restart_start_s"] = meter().seconds
	err = r.firstWrite(ctx)
	r.setUsage(meter(), 0)
	r.Extra["restart_first_ack_s"] = r.Seconds
	return err
}
