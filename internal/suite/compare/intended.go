package main

import (
	"regexp"
	"slices"
)

// A change makes some figures worse on purpose.
type change struct {
	releases []string // the commits that do not have it
	scenario string   // a regular expression for the seeds that show it, each described as in "seed 7: put on ..."
	figures  string   // a regular expression for their names
	reason   string
}

// intended lists the changes that do not fail the comparison. Keep it short, and empty it at each release.
var intended []change

// splitIntended separates the regressions from the figures that a listed change explains.
func splitIntended(changes []change, release, scenario string, names []string) (regressions, excused []string) {
	for _, name := range names {
		explains := func(c change) bool {
			return slices.Contains(c.releases, release) &&
				regexp.MustCompile(c.scenario).MatchString(scenario) &&
				regexp.MustCompile("^("+c.figures+")$").MatchString(name)
		}

		if slices.ContainsFunc(changes, explains) {
			excused = append(excused, name)
		} else {
			regressions = append(regressions, name)
		}
	}
	return regressions, excused
}
