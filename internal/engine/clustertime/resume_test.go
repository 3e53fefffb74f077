package clustertime

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	day   = 24 * time.Hour
	today = firstCheckpoint + 1000*day
)

// restart resumes a line with a vote of version 7.
func restart(l line, v vote) line {
	return advance(nil, &l, v, true)
}

func synchronized(v vote) vote {
	v.synchronized = true
	return v
}

func TestWhatAStartCounts(t *testing.T) {
	const unset = -500 * day
	saved := line{steady: span{today, today}, shared: true}
	for name, c := range map[string]struct {
		vote                 vote // a day later
		counted, doubt, wall time.Duration
		held                 bool
	}{
		"one clock":                         {voteOf(today+day, 1, 0), 0, day, day, false},
		"one synchronized clock":            {synchronized(voteOf(today+day, 1, 0)), day, 0, day, false},
		"one that is not set":               {voteOf(today+day, 1, unset), 0, 0, 0, true},
		"one that is behind, but right":     {synchronized(voteOf(today+day, 1, unset)), 0, 0, day + unset, false},
		"a right one and one not set":       {voteOf(today+day, 3, unset, 0), 0, day, day, false},
		"a right one and a fast one":        {voteOf(today+day, 3, 9*day, 0), 0, day, day, false},
		"a synchronized one and a slow one": {synchronized(voteOf(today+day, 3, 0, -day/2)), 0, day, day, false},
		"a majority that is not set":        {synchronized(voteOf(today+day, 3, 0, unset, unset)), 0, 0, 0, true},
		"two that are not set, and differ":  {voteOf(today+day, 3, unset, 2*unset), 0, 0, 0, true},
	} {
		l := restart(saved, c.vote)
		require.Equal(t, []time.Duration{c.counted, c.doubt, c.wall}, []time.Duration{l.steady.earliest - today, l.doubt(), l.wall().earliest - today}, name)
		require.Equal(t, c.held, l.hold != 0, name)
	}

	l := restart(saved, voteOf(today+day, 1, 0))
	require.Equal(t, today+day, l.correct(synchronized(voteOf(today+day, 1, 0))).steady.earliest, "the clock is synchronized after the start")
	l = restart(l, voteOf(today+day, 1, unset))
	require.Equal(t, []time.Duration{today, 0}, []time.Duration{l.wall().earliest, l.doubt()}, "a clock that is not set confirms no downtime")
}

func TestAFastClockBesideOneThatIsNotSetEndsNothingEarly(t *testing.T) {
	const unset, fast = -500 * day, 9 * day
	l := restart(line{steady: span{today, today}, shared: true}, voteOf(today+day, 3, fast, unset))
	require.Equal(t, timeOf(today), Reading{l, today + day + fast}.Wall())
	l.steady = l.steady.add(time.Hour)
	l = l.correct(voteOf(today+day+time.Hour, 3, fast, unset))
	require.Equal(t, today+time.Hour, l.steady.earliest, "one clock of three is no majority, however long it stands")
	l = l.correct(voteOf(today+day+time.Hour, 3, fast, unset, 0))
	require.Equal(t, []instant{today + day + time.Hour, today + day + time.Hour}, []instant{l.steady.earliest, l.wall().earliest})
}

// A device runs for 8 hours a day, for three years. Its clock starts at a fixed date, and is set after 30 s.
func TestRetentionKeepsUpOnADeviceThatIsSetAtEveryBoot(t *testing.T) {
	const run, age = 8 * time.Hour, 7 * day
	l := line{steady: span{today, today}, shared: true}
	var began []instant // of each run
	for now := today + day; now < today+1100*day; now += day {
		l = restart(l, voteOf(today-500*day, 1, 0))
		l.steady = l.steady.add(30 * time.Second)
		l = l.correct(voteOf(now+30*time.Second, 1, 0))
		l.steady = l.steady.add(run - 30*time.Second)
		began = append(began, now)
		cutoff, runs := time.Duration(Reading{l, now + run}.Cutoff(age))*time.Millisecond, int(age/run)
		if n := len(began); n > 2*runs {
			require.LessOrEqual(t, cutoff, began[n-runs], "nothing ends before the device has run for its age")
			require.Greater(t, cutoff, began[n-2*runs], "day %d", n)
		}
	}
}

// Two of three nodes run, and the line follows the one whose clock is slow. All start a second later.
func TestASlowClockThatIsOutvotedMakesUpNoDowntime(t *testing.T) {
	const now, slow = firstCheckpoint + time.Hour, 30 * time.Second
	clocksAt := func(times ...instant) vote {
		v := vote{nodes: 3}
		for _, at := range times {
			v.clocks = append(v.clocks, span{at, at})
		}
		return v
	}
	before := clocksAt(now, now-slow)
	running := advance(nil, nil, before, true)
	saved, err := decodeLine(running.checkpoint(before).append(nil))
	require.NoError(t, err)
	later := now + time.Second
	for _, v := range []vote{clocksAt(later, later-slow), clocksAt(later, later-slow, later)} {
		resumed := advance(nil, saved, v, true)
		require.Equal(t, running.steady.add(time.Second), resumed.steady)
		require.Equal(t, v.best(), resumed.wall().earliest)
	}
}

func TestAStampAfterTheLastCheckpointIsNotAgedByACorrection(t *testing.T) {
	l := line{steady: span{today, today}, floor: today, shared: true}.correct(voteOf(today, 1, -30*day))
	l.steady = l.steady.add(time.Hour)
	stamp := timeOf(l.wall().earliest + pollEvery)

	now := today + time.Hour + time.Minute
	l = restart(l, voteOf(now, 1, 0))
	require.Less(t, Reading{l, now}.Since(stamp), time.Minute)
}

func TestACorrectionThatEndsJustBeforeTheSavedTimeIsNoDowntime(t *testing.T) {
	l := line{steady: span{today, today}}
	l.follow(30 * day)
	require.Zero(t, l.downtime(today-3*time.Hour))
	require.Equal(t, day, l.downtime(today-29*day))
	require.Equal(t, 8*day, l.downtime(today-22*day))
}
