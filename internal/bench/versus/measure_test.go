package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// A fakeSubject acknowledges each write after a millisecond. It accepts none during
// an outage.
type fakeSubject struct {
	Subject
	outageStart, outageEnd atomic.Int64 // Unix nanoseconds
	log                    chan []byte  // receives each value, if not nil
}

func (s *fakeSubject) setOutage(after, length time.Duration) {
	s.outageStart.Store(time.Now().Add(after).UnixNano())
	s.outageEnd.Store(time.Now().Add(after + length).UnixNano())
}

func (s *fakeSubject) ProduceAsync(_ context.Context, _ int, value []byte) (Future, error) {
	if time.Now().UnixNano() >= s.outageStart.Load() {
		time.Sleep(time.Until(time.Unix(0, s.outageEnd.Load())))
	}
	if s.log != nil {
		s.log <- value
	}
	return fakeFuture(time.Now().Add(time.Millisecond)), nil
}

type fakeFuture time.Time

func (f fakeFuture) Wait(context.Context) error {
	time.Sleep(time.Until(time.Time(f)))
	return nil
}

func (s *fakeSubject) Produce(ctx context.Context, p int, value []byte) error {
	f, _ := s.ProduceAsync(ctx, p, value)
	return f.Wait(ctx)
}

func (s *fakeSubject) ProduceBatch(ctx context.Context, p int, values [][]byte) error {
	return s.Produce(ctx, p, pack(values))
}

func (s *fakeSubject) ProduceKeyed(_ context.Context, _, _ []byte, done func(error)) {
	time.AfterFunc(time.Millisecond, func() { done(nil) })
}

func (s *fakeSubject) Tail(ctx context.Context, deliver func([]byte)) error {
	for {
		select {
		case value := <-s.log:
			deliver(value)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *fakeSubject) KillLeader(context.Context, int) (string, error) {
	s.setOutage(0, 300*time.Millisecond)
	return "", nil
}

// CloseLeader keeps serving for a while, as a graceful shutdown may.
func (s *fakeSubject) CloseLeader(context.Context, int) (string, error) {
	s.setOutage(100*time.Millisecond, 30*time.Millisecond)
	time.Sleep(110 * time.Millisecond)
	return "", nil
}

func fakeRun(s Subject) *run {
	r := newRun(result.Cell{ValueSize: 8, Partitions: 3, Inflight: 8, Batch: 1, Rate: 1000, Warmup: time.Second, Duration: time.Second}, "")
	r.subject = s
	return r
}

func TestClosedLoopKeepsItsWindowAndSkipsTheWarmup(t *testing.T) {
	for _, c := range []struct {
		mode       string
		partitions int
		sync       bool
	}{{"produce", 3, false}, {"produce", 3, true}, {"produce", 20, false}, {"keyed", 3, false}} {
		synctest.Test(t, func(t *testing.T) {
			s := new(fakeSubject)
			s.setOutage(100*time.Millisecond, 800*time.Millisecond)
			r := fakeRun(s)
			r.Partitions, r.Sync = c.partitions, c.sync
			require.NoError(t, modes[c.mode](r, t.Context()))
			require.InEpsilon(t, 8000, r.Ops, 0.01, c)
			require.InEpsilon(t, 1000, r.MaxUs, 0.01, c)
		})
	}
}

func TestBatchingPeersHaveAsManyRecordsInFlight(t *testing.T) {
	for subject, api := range map[string]string{"stele": "ProduceAsync", "hraft-tcp": "ProduceBatch"} {
		synctest.Test(t, func(t *testing.T) {
			r := fakeRun(new(fakeSubject))
			r.Subject, r.PeerBatch = subject, 4
			require.NoError(t, r.produce(t.Context()))
			require.Equal(t, api, r.API)
			require.InEpsilon(t, 8000, r.Ops, 0.01, subject)
		})
	}
}

func TestOpenLoopChargesAStallToEveryDelayedRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeSubject{log: make(chan []byte)}
		s.setOutage(1200*time.Millisecond, 100*time.Millisecond)
		r := fakeRun(s)
		require.NoError(t, r.latency(t.Context()))
		require.InEpsilon(t, 1000, r.Ops, 0.01)
		require.Zero(t, r.P50us)
		require.InEpsilon(t, 90_000, r.P99us, 0.03)
	})
}

func TestArrivalsDoNotWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(fakeSubject)
		s.setOutage(1200*time.Millisecond, 100*time.Millisecond)
		r := fakeRun(s)
		r.Arrivals = 10_000
		require.NoError(t, r.produce(t.Context()))
		require.InEpsilon(t, 10_000, r.Ops, 0.03)
		require.InEpsilon(t, 1000, r.P50us, 0.01)
		require.InEpsilon(t, 91_000, r.P99us, 0.03)
	})
}

func TestRelayDelaysEachWriteButNotTheStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sender, in := net.Pipe()
		out, receiver := net.Pipe()
		go relay(out, in, time.Millisecond)
		began := time.Now()
		for i := range byte(10) {
			_, err := sender.Write([]byte{i})
			require.NoError(t, err)
		}
		sender.Close()
		got, err := io.ReadAll(receiver)
		require.NoError(t, err)
		require.Equal(t, []byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}, got)
		require.Equal(t, time.Millisecond, time.Since(began))
	})
}

func TestJSONValuesHaveTheirSize(t *testing.T) {
	for _, size := range []int{100, 1024} {
		for _, v := range jsonValues(size, 50) {
			require.Len(t, v, size)
			require.True(t, json.Valid(v), "%s", v)
		}
	}
}

func TestFailoverReportsTheOutage(t *testing.T) {
	for mode, want := range map[string]float64{"failover": 300, "idle-failover": 300, "handover": 30} {
		synctest.Test(t, func(t *testing.T) {
			r := fakeRun(new(fakeSubject))
			require.NoError(t, modes[mode](r, t.Context()))
			require.InDelta(t, want, r.Extra["gap_ms"], 4, mode)
		})
	}
}

// A repeatingSubscription delivers records without making progress.
type repeatingSubscription struct{ Subscription }

func (repeatingSubscription) Pending(context.Context) (int64, error) { return 10, nil }

func (repeatingSubscription) Work(_ context.Context, _ int, acked func(int)) error {
	acked(10)
	return nil
}

func TestDrainRejectsRepeatedDeliveries(t *testing.T) {
	_, _, err := fakeRun(nil).drain(t.Context(), repeatingSubscription{}, 1, time.Hour)
	require.ErrorContains(t, err, "10 of 10 records are pending")
}

func TestMissingFeatureIsUnsupported(t *testing.T) {
	require.ErrorIs(t, fakeRun(new(fakeSubject)).queue(t.Context()), errors.ErrUnsupported)
}

func TestHistogramError(t *testing.T) {
	require.Zero(t, new(histogram).quantile(.5))
	for d := time.Duration(1); d < time.Hour; d = d*3/2 + 1 {
		var h histogram
		h.add(d)
		h.add(2 * time.Hour)
		require.InEpsilon(t, float64(d)/1e3, h.quantile(.25), 0.008)
	}
}

func TestTheWorstSecondIsFoundByItsMedian(t *testing.T) {
	start := time.Now()
	line := newTimeline(start, 2*time.Second)
	for due, latencies := range map[time.Duration][]time.Duration{
		-time.Millisecond:       {time.Minute},
		0:                       {time.Millisecond, time.Millisecond, time.Second},
		1500 * time.Millisecond: {20 * time.Millisecond},
		2 * time.Second:         {time.Minute},
	} {
		for _, latency := range latencies {
			line.add(start.Add(due), latency)
		}
	}
	require.InEpsilon(t, 20_000, line.worstMedian(), 0.01)
}
