package overload

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// allowedHarm is how many points of successful calls a limit may cost while there is capacity to spare.
const allowedHarm = 5.0

// harm returns by how many points fewer calls succeed with a limit than without.
func (s scene) harm() float64 {
	limited := s.run(true)
	if limited.shed == 0 { // any difference is luck with the syncs
		return 0
	}
	return s.run(false).share() - limited.share()
}

// ordinary is a cluster with fast disks, at half of its capacity.
var ordinary = scene{
	capacity: 400,
	sync:     2 * time.Millisecond,
	stages:   2,
	distance: time.Millisecond,
	load:     0.5,
	senders:  1,
	timeout:  2 * time.Second,
	trouble:  calm,
}

func TestCallsThatAreLateOnAnIdleClusterStartNoLimit(t *testing.T) {
	s := ordinary
	s.sync = 10 * time.Millisecond
	s.sigma = 0.7
	s.timeout = s.usualLatency() * 3 / 2

	result := s.run(true)
	require.Less(t, result.share(), 95.0, "the deadline is not tight")
	require.Zero(t, result.shed)
}

func TestADeadlineBelowTheUsualLatencyStartsNoLimit(t *testing.T) {
	for _, percent := range []time.Duration{70, 80, 90} {
		s := ordinary
		s.sync = 10 * time.Millisecond
		s.sigma = 0.5
		s.timeout = s.usualLatency() * percent / 100

		result := s.run(true)
		require.Less(t, result.share(), 50.0, "the deadline is not tight")
		require.Zero(t, result.shed, "at %d%% of the usual latency", percent)
	}
}

func TestALimitEndsAfterTheTroubleThatStartedIt(t *testing.T) {
	for name, row := range map[string]struct {
		trouble                 trouble
		sync, distance, timeout time.Duration // after the trouble; the syncs were much faster before
	}{
		"a stall of slow disks":         {stall, 80 * time.Millisecond, 0, 500 * time.Millisecond},
		"a stall far away":              {stall, 2 * time.Millisecond, 500 * time.Millisecond, 670 * time.Millisecond},
		"a surge that slows disks down": {surge, 80 * time.Millisecond, 0, 800 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			s := ordinary
			s.trouble = row.trouble
			s.troubleFor = 8 * time.Second
			s.wasFast = true
			s.sync = row.sync
			s.distance = row.distance
			s.timeout = row.timeout
			s.drops = true

			require.Greater(t, s.run(true).share(), 100-allowedHarm)
		})
	}
}

func TestALimitDoesNoHarmWithCapacityToSpare(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range uint64(30) {
		s := drawSpare(seed)
		assert.LessOrEqual(t, s.harm(), allowedHarm, "%+v", s)
	}
}

func TestALimitDoesNoHarmInHardScenes(t *testing.T) {
	for name, seed := range map[string]uint64{
		"single slow syncs fail many calls":       20_176,
		"a slow sync interrupts the recovery":     20_904,
		"the load is nine tenths of the capacity": 20_248,
		"round trips take most of the deadline":   91_580,
	} {
		assert.LessOrEqual(t, drawSpare(seed).harm(), allowedHarm, name)
	}
}

// collapseUntilLimited lets calls be late from now on, and returns when r has a limit.
func collapseUntilLimited(r *rule, now time.Time, timeout time.Duration) time.Time {
	for r.limit == 0 {
		c := r.begin(now.Add(-timeout), timeout)
		r.end(c)
		r.late(c, now, timeout)
		now = now.Add(onset)
	}
	return now
}

// inProbe returns a rule for callers with a timeout, which has just begun a probe.
func inProbe(t *testing.T, timeout time.Duration) (*rule, time.Time) {
	r := new(rule)
	now := collapseUntilLimited(r, time.Unix(1e9, 0), timeout)
	r.limit = 40

	now = now.Add(2 * probeInterval)
	r.holdBack(now)
	require.Equal(t, 1, r.places())
	return r, now
}

func TestOneSlowCallInAProbeDoesNotRaiseTheTarget(t *testing.T) {
	const timeout = 2 * time.Second
	r, now := inProbe(t, timeout)

	// The first call waits behind a large write. Once the limit is in use again, every call meets a queue.
	for took := timeout / 4; r.places() == 1; took = time.Millisecond {
		c := r.begin(now, timeout)
		now = now.Add(took)
		r.end(c)
		r.succeeded(c, now)
	}
	require.Less(t, r.target(call{timeout: timeout}), timeout/2)
}

func TestAProbeThatIsCutShortDoesNotRaiseTheTarget(t *testing.T) {
	const timeout = 2 * time.Second
	r, now := inProbe(t, timeout)
	succeed := func(took time.Duration) {
		c := r.begin(now, timeout)
		now = now.Add(took)
		r.end(c)
		r.succeeded(c, now)
	}

	succeed(timeout / 2)
	c := r.begin(now, timeout)
	r.end(c)
	r.stuck(c)

	succeed(time.Millisecond)
	require.Less(t, r.target(call{timeout: timeout}), timeout/2)
}

func TestAProbeThatMeetsACheckpointIsNotTheLast(t *testing.T) {
	const timeout = 2 * time.Second
	r, now := inProbe(t, timeout)

	for _, took := range []time.Duration{time.Millisecond, timeout / 4, timeout / 4} {
		for r.probing > 0 {
			c := r.begin(now, timeout)
			now = now.Add(took)
			r.end(c)
			r.succeeded(c, now)
		}

		now = now.Add(2 * probeInterval)
		r.holdBack(now)
		require.Positive(t, r.probing, "after a probe that took %v", took)
	}
}

func TestAProbeWaitsForDeliveries(t *testing.T) {
	const timeout = 2 * time.Second
	for name, c := range map[string]struct {
		delivers  bool
		busyFor   time.Duration // calls are slow for so long
		longest   time.Duration // of the probe
		lowTarget bool
	}{
		"deliveries drain":        {true, timeout * 3 / 4, timeout, true},
		"the disks became slower": {true, time.Hour, timeout + timeout/8, false},
		"nothing is delivered":    {false, time.Hour, timeout / 4, false},
	} {
		r, began := inProbe(t, timeout)
		r.delivers = c.delivers
		r.fastestLately.add(began, time.Millisecond)

		now := began
		for r.probing > 0 {
			took := time.Millisecond
			if now.Sub(began) < c.busyFor {
				took = timeout / 8
			}

			call := r.begin(now, timeout)
			now = now.Add(took)
			r.end(call)
			r.succeeded(call, now)
		}

		assert.LessOrEqual(t, now.Sub(began), c.longest, name)
		assert.Equal(t, c.lowTarget, r.target(call{timeout: timeout}) < timeout/2, name)
	}
}

func TestALongTimeoutDoesNotProlongAProbe(t *testing.T) {
	const timeout = 10 * time.Second
	r, began := inProbe(t, timeout)
	r.delivers = true
	r.fastestLately.add(began, time.Millisecond)

	now := began
	for r.probing > 0 {
		c := r.begin(now, timeout)
		now = now.Add(25 * time.Millisecond)
		r.end(c)
		r.succeeded(c, now)
	}
	require.Less(t, now.Sub(began), probeInterval/2)
}

func TestALimitThatBeginsBehindAQueueMeasuresAgain(t *testing.T) {
	const timeout = 2 * time.Second
	r := new(rule)
	now := time.Unix(1e9, 0)
	succeed := func(took time.Duration) {
		c := r.begin(now, timeout)
		now = now.Add(took)
		r.end(c)
		r.succeeded(c, now)
	}

	succeed(time.Millisecond)
	now = collapseUntilLimited(r, now, timeout)
	succeed(timeout / 4)
	require.Greater(t, r.target(call{timeout: timeout}), timeout*3/4)

	now = now.Add(2 * probeInterval)
	r.holdBack(now)
	require.Positive(t, r.probing)
}

func TestACallThatWaitsForAnotherDoesNotKeepAProbeGoing(t *testing.T) {
	const timeout = 2 * time.Second
	r, now := inProbe(t, timeout)

	outer := r.begin(now, timeout)
	require.False(t, r.admits(timeout))
	r.end(outer)
	r.stuck(outer)

	r.begin(now.Add(timeout), timeout)
	require.True(t, r.admits(timeout))
}

// A few scenes have syncs that often take seconds, so that their calls never get the time to recover.
func TestALimitRarelyDoesHarmInManyScenes(t *testing.T) {
	longtest.Skip(t)
	const scenes = 1000

	harmed := 0
	for seed := range uint64(scenes) {
		s := drawSpare(20_000 + seed)
		if harm := s.harm(); harm > allowedHarm {
			harmed++
			t.Logf("%.1f points: %+v", harm, s)
			assert.Less(t, harm, 3*allowedHarm)
		}
	}
	require.LessOrEqual(t, harmed, scenes/100)
}

func TestALimitKeepsUsefulWorkAtThreeTimesTheCapacity(t *testing.T) {
	longtest.SkipSlow(t)
	for senders, useful := range map[int]float64{1: 80, 50: 70} {
		t.Run(fmt.Sprint(senders, " senders"), func(t *testing.T) {
			scenes := []scene{ordinary, ordinary}
			scenes[1].checkpoints = true
			for i := range scenes {
				scenes[i].load = 3
				scenes[i].senders = senders
			}
			for seed := range uint64(6) {
				scenes = append(scenes, drawOverload(seed, senders))
			}

			for _, s := range scenes {
				assert.GreaterOrEqual(t, s.load*s.run(true).share(), useful, "%+v", s)
			}
		})
	}
}
