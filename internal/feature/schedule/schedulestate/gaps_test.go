package schedulestate

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func gapSamples() [][]byte {
	recur := func(a advance) []byte { return command{op: opRecurInGaps, advances: []advance{a}}.encode() }
	return [][]byte{
		declaration("d", "@every 1s", 500, 1000),
		recur(advance{slot{repeatBase + 1000, 1}, 1000, 2000}),
		recur(advance{slot{repeatBase + 2000, 4}, 9000, 10_000}),
		recur(advance{slot{repeatBase + 10_000, 6}, 0, 2000}),
		recur(advance{slot{repeatBase + 2000, 7}, 2000, 3000}),
		declaration("d", "@every 1s", 2500, 3000),
	}
}

func TestGoldenGaps(t *testing.T) {
	checkGolden(t, "testdata/gaps-v1.golden", gapSamples(), Totals{Waiting: 4})
	s := open(t)
	gaps := func() []gap {
		all, err := view(s.(*store).DB, func(t *tables) []gap { return t.gaps("d") })
		require.NoError(t, err)
		return all
	}
	for i, command := range gapSamples() {
		apply(t, s, i, command)
	}
	require.Equal(t, []gap{{0, 1000}, {2001, 9000}}, gaps())
	apply(t, s, 9, Add([]Item{{ID: "d", Topic: Topic{storage.Incarnation{1}, 1}, Delay: 5}}))
	require.Empty(t, gaps())
}

func TestAReturnFromAnErrorBehindMakesUpForIt(t *testing.T) {
	r, err := parseRule("@every 5s")
	require.NoError(t, err)
	h := history{gaps: []gap{{0, 1000}, {5001, 3_600_000}}, last: 3_610_000}
	require.Equal(t, time.UnixMilli(3_615_000), h.choose(r, time.UnixMilli(10_000), time.UnixMilli(3_640_000), 1))
	require.Equal(t, time.UnixMilli(3_740_000), h.choose(r, time.UnixMilli(10_000), time.UnixMilli(3_740_000), 1))
}

// However the clocks are set, no occurrence repeats. After up to three brief errors ahead, none is missed.
func TestOccurrencesUnderWrongClocks(t *testing.T) {
	r, err := parseRule("@every 1m")
	require.NoError(t, err)
	for seed := range uint64(200) {
		rng, right := rand.New(rand.NewPCG(seed, 0)), time.Unix(1<<30, 0)
		h, due, delivered := history{}, r.next(right), map[int64]bool{}
		pass := func(now time.Time) {
			at := slot{due: repeatBase + uint64(due.UnixMilli())}
			if back := h.resumption(r, now); isAhead(r, at, h.last, now) && back < at.timeOfDay(0) {
				due = time.UnixMilli(int64(back))
			}
			for isNew := false; !due.After(now); {
				occurrence := h.choose(r, due, now, 1)
				h, isNew = h.take(uint64(due.UnixMilli()), uint64(occurrence.UnixMilli()))
				require.False(t, isNew && delivered[occurrence.Unix()], "seed %d", seed)
				delivered[occurrence.Unix()] = delivered[occurrence.Unix()] || isNew
				due = r.next(occurrence)
			}
		}
		for range 3 {
			pass(right.Add(time.Duration(1+rng.IntN(1000)) * time.Hour))
		}
		for range 10 {
			right = right.Add(time.Minute)
			pass(right)
			require.True(t, delivered[right.Truncate(time.Minute).Unix()], "seed %d", seed)
		}
		for range 100 {
			pass(right.Add(time.Duration(rng.IntN(60)-30) * time.Minute))
			require.LessOrEqual(t, len(h.gaps), maxGaps)
		}
	}
}
