package kv_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// A countingClock counts its readings, of which each pass over a store's timers makes some.
type countingClock struct {
	clock.Clock
	readings *atomic.Int64
}

func (c countingClock) Now() time.Time {
	c.readings.Add(1)
	return c.Clock.Now()
}

func TestAFarTimerKeepsNoStoreAwake(t *testing.T) {
	var readings atomic.Int64
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		watch := &invariant.Watch{Clock: countingClock{c.Clock(0), &readings}}
		require.NoError(c.T, c.OpenContext(invariant.With(c.T.Context(), watch), 0, c.Config(0)))
		c.WaitReady()
		c.MustCreate(0, "jobs", 1)
		store := open(c.T, c.Node(0), kv.Config{})

		readingsAfter := func(op kv.Op) int64 {
			store.commit(op)
			c.Sleep(2 * time.Second)
			before := readings.Load()
			c.Sleep(20 * time.Second)
			return readings.Load() - before
		}
		idle := readingsAfter(produce("jobs", "first"))
		require.Less(c.T, readingsAfter(timer("far", 14*24*time.Hour))-idle, int64(80), "fewer than one for each poll")
	})
}

func TestAStoreThatWaitsForAFarTimerMissesNoEarlierOne(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.commit(kv.Schedule(schedule.Item{Topic: "events", At: time.Now().Add(time.Hour), Record: stele.Record{Value: []byte("far")}}))
		time.Sleep(3 * time.Second)

		s.store.commit(timer("near", time.Second))
		time.Sleep(1100 * time.Millisecond)
		s.Equal("near", s.Text("jobs"))

		s.SetClock(0, 2*time.Hour)
		time.Sleep(3 * time.Second)
		s.Equal("far", s.Text("events"), "the clock was set past it")
	})
}
