package main

import (
	"maps"
	"math"
	"path"
	"slices"
	"strings"
)

// runs holds the figures of each run of one seed on one build.
type runs []map[string]float64

// A tolerance is the difference that does not matter, even if every run shows it.
type tolerance struct {
	absolute float64
	relative float64 // to the release's figure
	isCost   bool    // it may rise when more calls succeed
	isSafety bool    // it is also judged outside the supported conditions
}

// tolerances lists the measures that are judged. A lower value is better, except for success.
var tolerances = map[string]tolerance{
	"success":       {absolute: 0.05},
	"median-ms":     {absolute: 5, relative: 0.3, isCost: true},
	"p95-ms":        {absolute: 50, relative: 1, isCost: true},
	"dead-letters":  {absolute: 1, relative: 0.5},
	"repeats":       {absolute: 5, relative: 0.5, isSafety: true},
	"errors":        {absolute: 1, relative: 0.5},
	"lost":          {},
	"listed":        {},
	"bytes-written": {absolute: 1 << 20, relative: 0.2, isCost: true},
	"bytes-stored":  {absolute: 4 << 20, relative: 0.2, isCost: true},
	"bytes-sent":    {absolute: 200 << 10, relative: 0.2, isCost: true},
}

// worse returns the figures in which every run of the tree is worse than every run of the release, by more
// than the tolerance. The tree then differs from the release by more than the release differs from itself.
func worse(release, tree runs) (names []string) {
	for name := range namesOf(release, tree) {
		row, measure := path.Split(name)
		allowed, judged := tolerances[measure]
		if !judged {
			continue
		}

		old := release.values(name)
		current := tree.values(name)
		if len(old) == 0 || len(current) == 0 {
			continue
		}

		// A call that takes long, or a record that takes space, is better than a failure. The features share
		// their disks, so the successes of one also slow the others down.
		if allowed.isCost && succeedsMore(release, tree, path.Base(row)) {
			continue
		}

		gap := slices.Min(current) - slices.Max(old)
		if measure == "success" {
			gap = slices.Min(old) - slices.Max(current)
		}
		if gap > allowed.absolute+allowed.relative*slices.Max(old) {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return names
}

// faults returns the figures of a run that no build may have, whatever the release does and however rarely.
func faults(figures map[string]float64) (names []string) {
	for name, count := range figures {
		if measure := path.Base(name); count > 0 && (measure == "missing" || measure == "stuck") {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return names
}

// promised returns the figures that count in a scenario. Outside the supported conditions no time or rate is
// promised, and the other measures follow from those: a late call fails, and a late job becomes a dead letter.
func promised(names []string, supported bool) []string {
	return slices.DeleteFunc(names, func(name string) bool { return !supported && !tolerances[path.Base(name)].isSafety })
}

// splitUnconfirmed separates the suspect figures that new runs confirm from those that they do not.
func splitUnconfirmed(release, tree runs, names []string) (confirmed, unconfirmed []string) {
	for _, name := range names {
		if confirms(path.Base(name), release.values(name), tree.values(name)) {
			confirmed = append(confirmed, name)
		} else {
			unconfirmed = append(unconfirmed, name)
		}
	}
	return confirmed, unconfirmed
}

const (
	// significant is the number of standard deviations that a normal variable exceeds in one case of a hundred.
	significant = 2.33
	// minNewValues is how many new values each build needs. With fewer, even the largest difference may not be significant.
	minNewValues = 5
)

// confirms reports whether the tree's values rank significantly worse than the release's. It is a rank-sum test that
// allows for ties, so five worse values of 15 are enough if the release's values are all alike.
func confirms(measure string, old, current []float64) bool {
	// Too few new values cannot overrule the first runs.
	if min(len(old), len(current)) < minNewValues {
		return true
	}

	all := slices.Concat(old, current)
	var sum, squares float64
	for _, v := range current {
		sum += rank(measure, v, all)
	}
	for _, v := range all {
		squares += math.Pow(rank(measure, v, all), 2)
	}

	// If the builds are alike, the tree's values are a random choice among all, and their sum has this variance.
	variance := squares * float64(len(old)*len(current)) / float64(len(all)*(len(all)-1))
	return sum > significant*math.Sqrt(variance)
}

// rank returns how many of all values are better than v, less how many are worse.
func rank(measure string, v float64, all []float64) (n float64) {
	allowed := tolerances[measure]

	for _, other := range all {
		switch {
		case math.Abs(v-other) <= allowed.absolute+allowed.relative*min(v, other):
			// Values within the tolerance are tied.
		case (v < other) == (measure == "success"):
			n++
		default:
			n--
		}
	}
	return n
}

// someRunLacks reports whether one of the figures is missing in a run, as when it made no call in that phase.
func someRunLacks(all runs, names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return len(all.values(name)) < len(all) })
}

// minValues is how many values of a figure each build needs for a verdict. If the builds are alike, all three
// values of one are worse than all three of the other in one case of 20. With three against two, it is one of 10.
const minValues = 3

// splitRare separates the figures that too few runs have for a verdict.
func splitRare(release, tree runs, names []string) (judged, rare []string) {
	for _, name := range names {
		if min(len(release.values(name)), len(tree.values(name))) < minValues {
			rare = append(rare, name)
		} else {
			judged = append(judged, name)
		}
	}
	return judged, rare
}

// succeedsMore reports whether clearly more calls of some feature succeed on the tree in a phase.
func succeedsMore(release, tree runs, phase string) bool {
	for name := range namesOf(release, tree) {
		old := release.values(name)
		if !strings.HasSuffix(name, "/"+phase+"/success") || len(old) == 0 {
			continue
		}

		if mean(tree.values(name)) > mean(old)+tolerances["success"].absolute {
			return true
		}
	}
	return false
}

func mean(values []float64) (m float64) {
	for _, v := range values {
		m += v / float64(len(values))
	}
	return m
}

// values returns one figure of each run. A report leaves out a count that is zero, and a latency or share of
// calls that it does not have.
func (rs runs) values(name string) (values []float64) {
	isCount := !slices.Contains([]string{"success", "median-ms", "p95-ms"}, path.Base(name))

	for _, figures := range rs {
		if v, ok := figures[name]; ok || isCount {
			values = append(values, v)
		}
	}
	return values
}

// namesOf returns a map whose keys are the names of all figures.
func namesOf(release, tree runs) map[string]float64 {
	names := map[string]float64{}
	for _, figures := range slices.Concat(release, tree) {
		maps.Copy(names, figures)
	}
	return names
}
