package main

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"time"

	"golang.org/x/sync/errgroup"
)

// touch writes one record to each partition. A first write may be slow, because it
// creates files.
func (r *run) touch(ctx context.Context) error {
	start := time.Now()
	value := randomValues(r.ValueSize, 1)[0]
	var writers errgroup.Group
	writers.SetLimit(max(64, r.Inflight))
	for p := range r.Partitions {
		writers.Go(func() error { return r.subject.Produce(ctx, p, value) })
	}
	err := writers.Wait()
	r.Extra["touch_s"] = time.Since(start).Seconds()
	return err
}

// idle measures a cluster without load whose partitions each hold one record.
func (r *run) idle(ctx context.Context) error {
	r.Extra["create_s"] = r.StartS
	if timer, ok := r.subject.(CreateTimer); ok {
		r.Extra["create_s"] = timer.CreateTime().Seconds()
	}
	if err := r.touch(ctx); err != nil {
		return err
	}
	if err := sleep(ctx, r.Warmup); err != nil {
		return err
	}
	debug.FreeOSMemory()
	resetPeakRSS()
	meter := startMeter(r.dir)
	if err := sleep(ctx, r.Duration); err != nil {
		return err
	}
	used := meter()
	r.setUsage(used, 0)

	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	descriptors, _ := os.ReadDir("/proc/self/fd") // Linux only
	r.Extra["rss_mib"] = rssMiB()
	r.Extra["heap_inuse_mib"] = float64(memory.HeapInuse) / mib
	r.Extra["goroutines"] = float64(runtime.NumGoroutine())
	r.Extra["fds"] = float64(len(descriptors))
	r.Extra["write_bytes_per_s"] = used.written / used.seconds
	return nil
}
