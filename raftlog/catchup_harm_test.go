package raftlog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const harmPeriod = 50 * time.Millisecond

func writesOf(count int, each time.Duration) writeTimes {
	return writeTimes{count: count, total: time.Duration(count) * each}
}

func TestWhichWritesSuffer(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		before, during writeTimes
		suffer         bool
	}{
		"rare ones, a little later":       {writesOf(1, ms), writesOf(1, 20*ms), false},
		"rare ones, much later":           {writesOf(1, 100*ms), writesOf(1, 130*ms), true},
		"one writer, as before":           {writesOf(50, ms), writesOf(50, ms), false},
		"one writer, at half of its rate": {writesOf(50, ms), writesOf(25, 2*ms), true},
		"distant members, as before":      {writesOf(1, 80*ms), writesOf(1, 85*ms), false},
		"the first ones, quick":           {writeTimes{}, writesOf(1, ms), false},
		"the first ones, slow":            {writeTimes{}, writesOf(1, 80*ms), true},
	} {
		var h harmWatch
		now := time.Now()
		if test.before.count > 0 {
			h.learn(now, test.before, harmPeriod)
		}

		now = now.Add(time.Second)
		h.judge(now, test.during, harmPeriod)
		require.Equal(t, test.suffer, now.Before(h.until), name)
	}
}

func TestAStallDoesNotBecomeTheUsualLatency(t *testing.T) {
	var h harmWatch
	h.learn(time.Now(), writesOf(1, time.Millisecond), harmPeriod)
	h.learn(time.Now(), writesOf(1, time.Second), harmPeriod)
	require.Less(t, h.usual, 2*time.Millisecond)
}

func TestAttemptsAtFullSpeedBecomeRare(t *testing.T) {
	var h harmWatch
	now := time.Now()
	sufferAfter := func(d time.Duration) time.Duration {
		now = now.Add(d)
		h.judge(now, writesOf(1, time.Second), harmPeriod)
		return h.until.Sub(now)
	}

	hold := sufferAfter(0)
	require.Equal(t, firstHold, hold)
	require.Equal(t, firstHold, sufferAfter(harmPeriod), "the writes of the same attempt")

	for _, want := range []time.Duration{4 * firstHold, 16 * firstHold, 64 * firstHold, longestHold, longestHold} {
		hold = sufferAfter(hold + harmPeriod)
		require.Equal(t, want, hold)
	}
	require.Equal(t, firstHold, sufferAfter(time.Minute), "after a long time at full speed")
}

func TestAnIdleNodeHoldsCatchUpAtItsFirstHarm(t *testing.T) {
	var h harmWatch
	now := time.Now()
	h.learn(now, writesOf(1, time.Millisecond), harmPeriod)

	now = now.Add(harmPeriod)
	h.judge(now, writesOf(1, 2*noticeableDelay), harmPeriod)
	require.Equal(t, firstHold, h.until.Sub(now))
}
