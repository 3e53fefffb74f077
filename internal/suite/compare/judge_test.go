package main

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

const queueSuccess = "queue/after/success"

// each returns one run for each value of a figure.
func each(name string, values ...float64) (rs runs) {
	for _, v := range values {
		rs = append(rs, map[string]float64{name: v})
	}
	return rs
}

func TestAFigureIsWorseOnlyBeyondTheReleasesOwnVariation(t *testing.T) {
	const success = "put/after/success"
	const median = "put/after/median-ms"
	const letters = "queue/during/dead-letters"

	for _, test := range []struct {
		name          string
		release, tree runs
		want          []string
	}{
		{"fewer successes", each(success, 0.9, 0.92), each(success, 0.4, 0.8), []string{success}},
		{"more successes", each(success, 0.4), each(success, 0.9), nil},
		{"within the tolerance", each(success, 0.9), each(success, 0.86), nil},
		{"the release varies as much", each(success, 0.9, 0.5), each(success, 0.5, 0.5), nil},
		{"one unlucky run", each(success, 0.9, 0.9), each(success, 0.2, 0.9), nil},
		{"slower", each(median, 100), each(median, 150), []string{median}},
		{"faster", each(median, 150), each(median, 100), nil},
		{"a missing count is zero", runs{{}}, each(letters, 20), []string{letters}},
		{"a missing latency is unknown", runs{{}}, each(median, 100), nil},
		{"a new problem", runs{{}}, each("overloaded/after/listed", 1), []string{"overloaded/after/listed"}},
		{"slower, because fewer calls fail", runs{{success: 0.5, median: 100}}, runs{{success: 1, median: 900}}, nil},
		{"slower, for hardly more successes", runs{{success: 0.97, median: 100}}, runs{{success: 1, median: 900}}, []string{median}},
		{"slower, because others succeed", runs{{"produce/after/success": 0.5, median: 100}}, runs{{"produce/after/success": 1, median: 900}}, nil},
		{"successes of another phase", runs{{"put/during/success": 0.5, median: 100}}, runs{{"put/during/success": 1, median: 900}}, []string{median}},
		{"successes do not excuse a loss", runs{{"queue/during/success": 0.5}}, runs{{"queue/during/success": 1, letters: 20}}, []string{letters}},
	} {
		assert.Equal(t, test.want, worse(test.release, test.tree), test.name)
	}
}

func TestOnlyAShareOrALatencyCanBeMissing(t *testing.T) {
	const success, letters = "put/after/success", "queue/during/dead-letters"

	assert.True(t, someRunLacks(runs{{success: 1}, {}}, []string{success}))
	assert.False(t, someRunLacks(each(success, 1, 0), []string{success}))
	assert.False(t, someRunLacks(runs{{letters: 1}, {}}, []string{letters}))
}

func TestAFigureThatFewRunsHaveGetsNoVerdict(t *testing.T) {
	const median, letters = "put/after/median-ms", "queue/during/dead-letters"
	names := []string{median, letters}
	tree := runs{{median: 900, letters: 9}, {median: 900, letters: 9}, {median: 900, letters: 9}}

	judged, rare := splitRare(runs{{median: 10}, {median: 10}, {}}, tree, names)
	assert.Equal(t, []string{letters}, judged)
	assert.Equal(t, []string{median}, rare)

	judged, rare = splitRare(each(median, 10, 10, 10), tree, names)
	assert.Equal(t, names, judged)
	assert.Empty(t, rare)
}

func TestNewRunsTellAFaultFromChance(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))

	// failing draws the success of a build in which some share of the runs meets a fault.
	failing := func(share float64) func() float64 {
		return func() float64 {
			if random.Float64() < share {
				return 0.4
			}
			return 0.6
		}
	}

	confirmedShare := func(release, tree func() float64) float64 {
		const trials = 4000
		confirmed := 0

		for range trials {
			var old, current []float64
			for range confirmingRuns {
				old = append(old, release())
				current = append(current, tree())
			}
			if confirms("success", old, current) {
				confirmed++
			}
		}
		return float64(confirmed) / trials
	}

	assert.Less(t, confirmedShare(failing(0.5), failing(0.5)), 0.02, "a coin toss on both builds")
	assert.Less(t, confirmedShare(random.Float64, random.Float64), 0.02, "a wide spread on both builds")

	assert.Equal(t, 1.0, confirmedShare(failing(0), failing(1)))
	assert.Greater(t, confirmedShare(failing(0), failing(0.7)), 0.99)
	assert.Greater(t, confirmedShare(failing(0), failing(0.5)), 0.9)
	assert.Greater(t, confirmedShare(failing(0), failing(0.4)), 0.75)
	assert.Greater(t, confirmedShare(failing(0.5), failing(1)), 0.9)
	assert.Zero(t, confirmedShare(failing(1), failing(0)), "the tree is better")
}

func TestTooFewNewValuesDoNotClearAFigure(t *testing.T) {
	// The tree is worse in each value, so no number of values may clear it.
	release := []float64{1, 0.9, 0.8, 0.7, 0.6, 0.5}
	tree := []float64{0, 0.08, 0.16, 0.24, 0.32, 0.4}

	for old := range len(release) + 1 {
		for current := range len(tree) + 1 {
			assert.True(t, confirms("success", release[:old], tree[:current]), "%d against %d values", old, current)
		}
	}
}

func TestOneSlowRunOfTheReleaseDoesNotClearAFigure(t *testing.T) {
	release := append(slices.Repeat([]float64{100}, confirmingRuns-1), 5000)
	tree := slices.Repeat([]float64{900}, confirmingRuns)
	assert.True(t, confirms("p95-ms", release, tree))
}
