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
	releases: []string{"edc4da9a"},
	scenario: "transact",
	figures:  "transact/[a-z]+/(median|p95)-ms",
	reason:   "A commit waits until its records are in their topics, which is a second write.",
}, {
	releases: []string{"edc4da9a"},
	scenario: `^seed 56:`,
	figures:  "(transact|cluster)/[a-z]+/success",
	reason:   "That write also occupies the transactor, so the last calls of a burst pass a tight deadline while they wait for one.",
}, {
	releases: []string{"edc4da9a"},
	scenario: `; [34] members.*shutdown of member \d and 1 more|store-outage.*shutdown of member \d and [2-4] more`,
	figures:  "service-stop/during/success",
	reason:   "A stop that ends the majority returns an error if the archive's last point may lack writes.",
}, {
	releases: []string{"edc4da9a"},
	scenario: `(queue|group).*shutdown of member \d and 1 more`,
	figures:  "service-stop/during/median-ms|node_not_ready/during/listed",
	reason:   "The second of two members waits 3 s for those with jobs or consumers, and meanwhile reports that it is closed.",
}, {
	releases: []string{"edc4da9a"},
	scenario: `^seed 70:`,
	figures:  "lease/(during|after)/success",
	reason: "That wait moves the loss of the majority to just before a renewal. The renewal commits when the majority " +
		"returns, and the lease then lasts for another TTL.",
}, {
	releases: []string{"edc4da9a"},
	scenario: `^seed 167:`,
	figures:  "service-stop/during/success",
	reason:   "Close now reports the records that it could not deliver. The only replica of their partition is cut off.",
}, {
	releases: []string{"edc4da9a"},
	scenario: `^seed 176:`,
	figures:  "produce-async/during/success",
	reason: "The disks are freed within a second of the records' second timeout, and the builds start at different " +
		"times. With outages of 15, 18, 22 or 26 s, they are level.",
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
