package logcopy_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/engine/upkeep/retention"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

const (
	copyRate  = 32 << 10
	keptBytes = 2 << 20

	recordBytes = 16 << 10
	recordEvery = 250 * time.Millisecond
	writeRate   = recordBytes * int64(time.Second/recordEvery)

	// overtakenWithin allows for one pass of retention.
	overtakenWithin = retention.Interval + time.Second
)

// A race is the move of a partition's only replica, from node 1 to node 2, whose log is as large as its retention allows.
type race struct {
	*rig.Cluster
	load   *rig.Steady
	copied atomic.Int64
	polls  atomic.Int64 // for the growth of the log
}

// startRace starts the move while the partition takes writeRate. The limited nodes have copyRate.
// The caller must end the load.
func startRace(t *testing.T, limited ...raftlog.NodeID) *race {
	longtest.SkipSlow(t)
	r := &race{Cluster: rig.StartForMoves(t, 3, 1, func(cfg *topic.Config) {
		if slices.Contains(limited, cfg.Node) {
			cfg.FillBytesPerSecond = copyRate
		}
	})}
	r.WaitCaughtUp()

	_, err := r.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1, Retention: metastore.Retention{Bytes: keptBytes}})
	require.NoError(t, err)
	if home := r.On("orders", 0)[0]; home != 1 {
		require.NoError(t, r.Node(1).Topics.MoveReplica(t.Context(), rig.At("orders", 0), home, 1))
		r.Moved("orders", 0)
	}

	r.load = r.Node(3).ProduceEvery(t, recordEvery, "orders", 0, recordBytes)
	rig.Pass(45 * time.Second)

	r.OnFlow(func(_, _ raftlog.NodeID, b []byte) error {
		r.copied.Add(int64(len(b)))
		return nil
	})
	r.OnCall(func(_, _ raftlog.NodeID, method string) error {
		if method == wire.MethodGrowth {
			r.polls.Add(1)
		}
		return nil
	})
	require.NoError(t, r.Node(1).Topics.MoveReplica(t.Context(), rig.At("orders", 0), 1, 2))
	return r
}

func (r *race) keepAll() {
	_, err := r.Node(1).Topics.SetRetention(r.T.Context(), "orders", metastore.Retention{})
	require.NoError(r.T, err)
}

// rateOver returns the bytes per second that are copied in the next d.
func (r *race) rateOver(d time.Duration) float64 {
	before := r.copied.Load()
	rig.Pass(d)
	return float64(r.copied.Load()-before) / d.Seconds()
}

func TestACopyGainsOnWritesAboveItsRate(t *testing.T) {
	for name, limited := range map[string][]raftlog.NodeID{"sender": {1}, "receiver": {2}, "both": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				r := startRace(t, limited...)
				defer r.load.End(t)
				began := time.Now()
				rig.Pass(overtakenWithin)
				rate := r.rateOver(10 * time.Second)

				moved := func() bool { return r.On("orders", 0)[0] == 2 }
				require.True(t, virtual.Until(2*time.Minute, time.Second, moved), "%d bytes were copied", r.copied.Load())
				require.Greater(t, rate, float64(writeRate))
				require.Less(t, rate, 1.05*float64(copyRate+writeRate))
				t.Logf("moved in %v, at %.0f bytes per second", time.Since(began), rate)
			})
		})
	}
}

// Without retention, the copy ends at any rate.
func TestACopyThatIsNotOvertakenKeepsToItsRate(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		r := startRace(t, 1)
		defer r.load.End(t)
		r.keepAll()
		require.InEpsilon(t, copyRate, r.rateOver(20*time.Second), 0.1)
	})
}

// A sender of an older release refuses the request for the growth of its log.
func TestACopyFromAnOlderReleaseKeepsToItsRate(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		r := startRace(t, 2)
		defer r.load.End(t)
		r.OnCall(func(_, _ raftlog.NodeID, method string) error {
			if method != wire.MethodGrowth {
				return nil
			}
			r.polls.Add(1)
			return &metastore.UnsupportedError{Call: method}
		})
		rig.Pass(overtakenWithin)
		r.keepAll()

		require.InEpsilon(t, copyRate, r.rateOver(20*time.Second), 0.1)
		require.Contains(t, []int64{1, 2}, r.polls.Load(), "one for each stream since it was overtaken")
		require.True(t, virtual.Until(3*time.Minute, time.Second, func() bool { return r.On("orders", 0)[0] == 2 }))
	})
}

// The link stalls while the partition is written, and returns when it is idle.
func TestEarlierWritesDoNotSpeedUpACopy(t *testing.T) {
	for name, limited := range map[string]raftlog.NodeID{"sender": 1, "receiver": 2} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				r := startRace(t, limited)
				require.True(t, virtual.Until(overtakenWithin, time.Second/2, func() bool { return r.polls.Load() > 0 }))
				r.keepAll()

				// The stream trickles, so that both sides see the log grow.
				var slow atomic.Bool
				slow.Store(true)
				r.OnFlow(func(_, _ raftlog.NodeID, b []byte) error {
					r.copied.Add(int64(len(b)))
					if slow.Load() {
						rig.Pass(time.Duration(len(b)) * time.Second / (copyRate / 8))
					}
					return nil
				})
				rig.Pass(20 * time.Second)
				r.load.End(t)
				rig.Pass(12 * time.Second)

				slow.Store(false)
				require.InEpsilon(t, copyRate, r.rateOver(15*time.Second), 0.1)
			})
		})
	}
}
