//go:build integration

package membench

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

const (
	hostHeapBytes   = 128 << 20
	hostRecordRate  = 20_000 // per second
	hostTaskPeriod  = time.Millisecond
	hostTaskObjects = 64
	hostPhase       = 5 * time.Second
)

// BenchmarkHostLatency measures what a node costs the service that embeds it. A task
// of the host runs every millisecond and replaces some objects of a large heap. Phases
// in which the node is idle alternate with phases in which it takes 1 KiB records.
func BenchmarkHostLatency(b *testing.B) {
	node, err := stele.Open(b.Context(), stele.Config{Dir: b.TempDir()})
	require.NoError(b, err)
	defer node.Abort()
	_, err = node.CreateTopic(b.Context(), topicName, stele.TopicConfig{})
	require.NoError(b, err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(b, err)

	h := newHost()
	var idle, busy hostPhases
	for b.Loop() {
		idle.add(h)
		ctx, stop := context.WithCancel(b.Context())
		var load sync.WaitGroup
		var loadErr error
		load.Go(func() { loadErr = produceAtRate(ctx, producer) })
		busy.add(h)
		stop()
		load.Wait()
		require.NoError(b, loadErr)
	}
	b.ReportMetric(idle.p99().Seconds()*1e3, "idle-p99-ms")
	b.ReportMetric(busy.p99().Seconds()*1e3, "busy-p99-ms")
	b.ReportMetric(float64(busy.allocated-idle.allocated)/(float64(b.N)*hostPhase.Seconds()*hostRecordRate), "B/record")
}

// A hostObject has a pointer, so that the collector must scan it.
type hostObject struct {
	next *hostObject
	_    [120]byte
}

// A host is a service with a large heap.
type host struct {
	objects []*hostObject
	oldest  int
}

func newHost() *host {
	h := &host{objects: make([]*hostObject, hostHeapBytes/256)}
	h.replace(len(h.objects))
	return h
}

func (h *host) replace(n int) {
	for range n {
		h.objects[h.oldest] = &hostObject{next: new(hostObject)}
		h.oldest = (h.oldest + 1) % len(h.objects)
	}
}

// hostPhases sums up the phases of one kind.
type hostPhases struct {
	latencies []time.Duration // from when a task was due until it ended
	allocated uint64          // bytes, by the whole process
}

// add runs the host's task for one more phase.
func (p *hostPhases) add(h *host) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	due := time.Now()
	for range hostPhase / hostTaskPeriod {
		due = due.Add(hostTaskPeriod)
		time.Sleep(time.Until(due))
		h.replace(hostTaskObjects)
		p.latencies = append(p.latencies, time.Since(due))
	}
	runtime.ReadMemStats(&after)
	p.allocated += after.TotalAlloc - before.TotalAlloc
}

func (p *hostPhases) p99() time.Duration {
	slices.Sort(p.latencies)
	return p.latencies[len(p.latencies)*99/100]
}

// produceAtRate writes hostRecordRate records per second until ctx ends.
func produceAtRate(ctx context.Context, producer *stele.Producer) error {
	var once sync.Once
	var failure error
	done := func(_ stele.Position, err error) {
		if err != nil {
			once.Do(func() { failure = err })
		}
	}
	record, lasting := stele.Record{Value: make([]byte, loadRecordBytes)}, context.WithoutCancel(ctx)
	for due := time.Now(); ctx.Err() == nil; due = due.Add(time.Millisecond) {
		time.Sleep(time.Until(due))
		for range hostRecordRate / 1000 {
			producer.ProduceAsync(lasting, topicName, record, done)
		}
	}
	if err := producer.Flush(lasting); err != nil {
		return err
	}
	return failure
}
