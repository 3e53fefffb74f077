package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// The shares of a disk limit between which a measured speed must lie.
const slowestShare, fastestShare = 0.85, 1.05

// disk measures the speed of the disk, and fails unless it matches the cell's limit.
func (r *run) disk(context.Context) error {
	probe := newRun(result.Cell{Duration: min(r.Duration, time.Second)}, r.dir)
	if r.DiskLimit > 0 {
		probe.Duration = time.Second // long enough that a burst does not count
	}
	probe.LoadBytes = int64(256*probe.Duration.Seconds()) * mib // of each file
	if err := probe.runDiskTest(diskTest{name: "synced", files: 3}, mib); err != nil {
		return fmt.Errorf("synced writes: %w", err)
	}
	// Not every file system supports direct writes, but that of a limited disk does.
	if err := probe.runDiskTest(diskTest{name: "direct", files: 3, flags: openDirect}, mib); err != nil && r.DiskLimit > 0 {
		return fmt.Errorf("direct writes: %w", err)
	}
	r.Disk = result.DiskSpeed{Synced: probe.Extra["synced"], Direct: probe.Extra["direct"]}
	if r.DiskLimit == 0 {
		return nil // measuring writeback would flush the files of other programs
	}
	var err error
	if r.Disk.Writeback, err = writebackSpeed(r.dir, r.DiskLimit); err != nil {
		return fmt.Errorf("writeback: %w", err)
	}
	return checkDiskSpeed(r.Disk, r.DiskLimit)
}

// writebackSpeed writes a file without syncing it, has the kernel's flusher threads
// write it back, and returns MB/s.
func writebackSpeed(dir string, mebibytes int) (float64, error) {
	f, err := os.Create(filepath.Join(dir, "writeback"))
	if err != nil {
		return 0, err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	block := alignedBlock(mib)
	before := deviceWrites(dir)
	for range mebibytes {
		if _, err := f.Write(block); err != nil {
			return 0, err
		}
	}
	// The kernel may have begun already.
	dirty := float64(mebibytes*mib) - (deviceWrites(dir) - before)
	start := time.Now()
	err = syncFileSystem(f)
	return dirty / 1e6 / time.Since(start).Seconds(), err
}

// checkDiskSpeed returns an error unless every kind of write runs at about limit MB/s.
func checkDiskSpeed(speed result.DiskSpeed, limit int) error {
	check := func(kind string, mbPerS float64) error {
		switch share := mbPerS / float64(limit); {
		case share > fastestShare:
			return fmt.Errorf("%s: %.0f MB/s exceeds the limit of %d MB/s", kind, mbPerS, limit)
		case share < slowestShare:
			return fmt.Errorf("%s: %.0f MB/s does not reach the limit of %d MB/s; use an idle machine and a faster -image-dir", kind, mbPerS, limit)
		}
		return nil
	}
	return errors.Join(check("synced writes", speed.Synced), check("direct writes", speed.Direct), check("writeback", speed.Writeback))
}

// diskSpeeds holds the disk's speed for each limit and repetition of a part.
type diskSpeeds map[diskProbe]result.DiskSpeed

type diskProbe struct{ limit, rep int }

// before returns the speed of j's disk. If that is not known yet, it calls spawn to
// measure it. After an error, j must not run.
func (known diskSpeeds) before(j job, spawn func(job) result.Result) (result.DiskSpeed, error) {
	key := diskProbe{j.cell.DiskLimit, j.cell.Rep}
	if speed, ok := known[key]; ok {
		return speed, nil
	}
	j.cell.Mode = "disk"
	j.cell.Subject = "disk"
	j.cell.PeerBatch = 0
	j.cell.Arrivals = 0
	j.cell.Writes = 0
	j.cell.Tenants = 0
	j.cell.Ordered = false
	j.then = nil
	j.timeout = time.Minute
	switch probe := spawn(j); {
	case probe.Err == "":
		known[key] = probe.Disk
	case key.limit > 0:
		return probe.Disk, fmt.Errorf("-disk-limit %d failed validation: %s", key.limit, probe.Err)
	case !probe.Unsupported:
		return probe.Disk, fmt.Errorf("measure the disk: %s", probe.Err)
	}
	return known[key], nil
}
