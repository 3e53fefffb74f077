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
var intended = []change{{
	releases: []string{"f0997ebb", "4597e233"},
	scenario: `archive with.*(and \d more|shutdown of.*shutdown of)`,
	figures:  "service-stop/during/.*-ms",
	reason: "A member that stops beside another waits a second for further signals. If all stop, it waits for their work " +
		"and then for a second point, so that the archive gets every write.",
}, {
	releases: []string{"f0997ebb", "4597e233"},
	scenario: `3 members.*metrics replicas 1.*archive with.*and 1 more`,
	figures:  ".*/during/.*",
	reason: "Two of three members are told to stop without -stop-wait, and both do. In the release, the first took a partition " +
		"offline, so the second waited in vain for its last point, and meanwhile kept the majority.",
}, {
	releases: []string{"4597e233"},
	scenario: `5 members.*archive with.*restarts at once.*and 1 more`,
	figures:  ".*/during/p95-ms",
	reason:   "As above, for the partitions that two of five members have in common.",
}, {
	releases: []string{"4597e233"},
	scenario: "^seed 5:",
	figures:  "queue/after/.*-ms",
	reason:   "More jobs are accepted around the stop of two members, so the backlog afterwards is longer.",
}, {
	releases: []string{"4597e233"},
	scenario: "^seed (18|129|137|303):",
	figures:  "(cluster|get|get-large|lease|produce-async|produce-rarely)/during/success",
	reason: "Two members that are told to stop together do so at once, as both builds do without an archive. In the release, " +
		"they waited in vain for their last points, and served calls meanwhile.",
}, {
	releases: []string{"4597e233"},
	scenario: "^seed 137:",
	figures:  "produce-rarely/after/success",
	reason:   "Two members stop 2 s sooner, so the last to return has more to catch up on. Its slow disk fails one more call of eight.",
}, {
	releases: []string{"4597e233"},
	scenario: "^seed 84:",
	figures:  "queue/before/p95-ms",
	reason:   "Slow jobs finish during the stop of all members. In the release, they became dead letters, which have no latency.",
}}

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
