//go:build integration

package membench

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele"
)

const (
	plainPartitions  = 3
	plainWriters     = 16
	plainRecordBytes = 100
)

// BenchmarkUnusedFeatures measures what the features cost a topic that uses none of them. Each
// iteration makes the same Produce calls in three clusters:
//
//	base      with no feature started
//	control   the same again, which shows the noise of the method
//	features  with every feature started on other topics and idle
//
// It reports the median excess over base, in percent, of the CPU time and allocations of
// its three processes. All run the same build, so the checks that find no feature on a
// partition are part of base.
func BenchmarkUnusedFeatures(b *testing.B) {
	const base, control, features = 0, 1, 2
	var clusters [3][]*process
	for i := range clusters {
		clusters[i] = startCluster(b)
		for _, n := range clusters[i] {
			defer n.kill()
		}
		clusters[i][0].call(request{Op: opCreate, Partitions: plainPartitions})
	}
	for _, n := range clusters[features] {
		n.call(request{Op: opUseFeatures})
	}
	for _, records := range []int{1, 100} {
		b.Run(fmt.Sprint("records=", records), func(b *testing.B) {
			work := request{Op: opWritePlain, Calls: 30, Records: records}
			for _, nodes := range clusters {
				measure(nodes, work) // warms up
			}
			samples := map[string][]float64{}
			add := func(unit string, v float64) { samples[unit] = append(samples[unit], v) }
			for round := 0; b.Loop(); round++ {
				var used [len(clusters)]usage
				for i := range clusters {
					next := (round + i) % len(clusters)
					used[next] = measure(clusters[next], work)
				}
				n := float64(plainWriters * work.Calls * records)
				add("base-CPU-ns/record", used[base].CPU/n)
				add("base-allocs/record", used[base].Allocs/n)
				for name, u := range map[string]usage{"control": used[control], "features": used[features]} {
					add(name+"-CPU-%", 100*(u.CPU/used[base].CPU-1))
					add(name+"-allocs-%", 100*(u.Allocs/used[base].Allocs-1))
				}
			}
			b.ReportMetric(0, "ns/op")
			for unit, all := range samples {
				slices.Sort(all)
				b.ReportMetric(all[len(all)/2], unit)
			}
		})
	}
}

type usage struct {
	CPU    float64 // ns
	Allocs float64
}

// measure returns what all nodes use while the first serves a request.
func measure(nodes []*process, work request) (sum usage) {
	add := func(sign float64) {
		for _, n := range nodes {
			u := n.call(request{Op: opUsage}).Usage
			sum.CPU, sum.Allocs = sum.CPU+sign*u.CPU, sum.Allocs+sign*u.Allocs
		}
	}
	add(-1)
	nodes[0].call(work)
	add(1)
	return sum
}

func processUsage() (usage, error) {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	var r syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return usage{CPU: float64(r.Utime.Nano() + r.Stime.Nano()), Allocs: float64(m.Mallocs)}, err
}

func (s *server) writePlain(ctx context.Context, calls, size int) error {
	records := slices.Repeat([]stele.Record{{Value: make([]byte, plainRecordBytes)}}, size)
	errs := make([]error, plainWriters)
	var writers sync.WaitGroup
	for i := range errs {
		writers.Go(func() {
			for n := 0; n < calls && errs[i] == nil; n++ {
				_, errs[i] = s.producer.ProduceTo(ctx, topicName, uint32((i+n)%plainPartitions), records...)
			}
		})
	}
	writers.Wait()
	return errors.Join(errs...)
}

// useFeatures passes a record through ingress, a transform, a compacted topic, a delayed
// child and a queue, and leaves the transform and a worker waiting for more.
func (s *server) useFeatures(ctx context.Context) error {
	for _, name := range []string{"in", "out", "later"} {
		_, err := s.node.CreateTopic(ctx, name, stele.TopicConfig{Compact: name == "out"})
		if err != nil && !errors.Is(err, stele.ErrTopicExists) {
			return err
		}
	}
	if err := s.node.Attach(ctx, "in", "later", stele.AttachConfig{Delay: time.Millisecond}); err != nil {
		return err
	}
	queue, err := s.node.CreateQueue(ctx, "later", "work", stele.QueueConfig{})
	if err != nil {
		return err
	}
	stopped := make(chan error, 2)
	go func() { stopped <- queue.Run(ctx, func(context.Context, stele.QueueMessage) error { return nil }) }()
	go func() {
		stopped <- s.node.Transform(ctx, stele.ConsumerConfig{Group: "copy", Topics: []string{"in"}},
			func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
				return tx.Produce(ctx, "out", r.Record)
			})
	}()
	delivery, err := s.node.Accept(ctx, "in", stele.Record{Key: []byte("k"), Value: []byte("v")})
	if err != nil {
		return err
	}
	if err := delivery.Wait(ctx); err != nil {
		return err
	}
	for {
		in, err1 := s.node.Offsets(ctx, "in")
		out, err2 := s.node.Offsets(ctx, "out")
		status, err3 := queue.Status(ctx)
		if err := errors.Join(err1, err2, err3); err != nil {
			return err
		}
		if out[0].End == in[0].End && status.Acked == int64(in[0].End) {
			return s.node.CompactTopic(ctx, "out")
		}
		select {
		case err := <-stopped:
			return err
		case <-time.After(10 * time.Millisecond):
		}
	}
}
