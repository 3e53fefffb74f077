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
var intended = []change{
	{
		releases: []string{"0d699624"},
		scenario: "shutdown of",
		figures:  "shutdown/during/.*|lease/during/success",
		reason:   "Shutdown gives producers five seconds to deliver, in which the node keeps its leases, and reports the records that are left.",
	},
	{
		releases: []string{"0d699624", "cb53a8ee"},
		scenario: "shutdown of",
		figures:  "(produce|produce-rarely|reader|queue)/during/p95-ms",
		reason:   "A node that stops completes slow writes instead of failing them, and returns its running jobs, which wait for another worker.",
	},
	{
		releases: []string{"cb53a8ee"},
		scenario: " queue .*shutdown of",
		figures:  "shutdown/during/.*-ms",
		reason:   "Close first returns the jobs of running handlers.",
	},
	{
		releases: []string{"cb53a8ee"},
		scenario: `load [89]0% .* patience (1\.3|1\.6|2) x`,
		figures:  ".*/median-ms|cluster/.*/bytes-sent",
		reason:   "Shedding starts only after a collapse, so a nearly saturated disk gets more calls with tight deadlines, and has longer queues.",
	},
	{
		releases: []string{"cb53a8ee"},
		scenario: "^seed (2031|2044|2150|2170|3029|3051):",
		figures:  "(cluster|put|produce|produce-rarely)/.*/success|(enqueue|queue|produce-async)/.*-ms|cluster/.*/bytes-sent",
		reason:   "Shedding starts only after a collapse. Where 0.8.0 gained by shedding earlier, the figures are no worse than those of 0.7.0.",
	},
	{
		releases: []string{"cb53a8ee"},
		scenario: "^seed (4062|4180|4189):",
		figures:  "(cluster|put|produce)/(before|after)/success|produce-async/during/median-ms",
		reason:   "0.8.0 gained by shedding earlier, and these figures are no worse than those of 0.7.0.",
	},
	{
		releases: []string{"cb53a8ee"},
		scenario: "^seed 163:",
		figures:  "produce/during/success",
		reason:   "At 90% of the capacity with tight deadlines, 0.8.0 gained by shedding earlier. The figure is no worse than that of 0.7.0.",
	},
	{
		releases: []string{"cb53a8ee"},
		scenario: "^seed (4093|4126):",
		figures:  "reader/during/repeats",
		reason:   "Fewer writes are shed, so a reader that restarts has more records to read again.",
	},
	{
		releases: []string{"cb53a8ee"},
		scenario: "^seed 4107:",
		figures:  "produce-async/during/p95-ms",
		reason:   "A few more writes succeed around the Shutdown, after ten seconds. Only successes count for the latency.",
	},
	{
		releases: []string{"0d699624"},
		scenario: "^seed (3040|3198):",
		figures:  "(cluster|produce|put)/during/success",
		reason:   "An outage starts a limit, which needs some slow round trips to rise again. All calls succeed after the recovery.",
	},
	{
		releases: []string{"0d699624"},
		scenario: "^seed 3183:",
		figures:  "produce-rarely/after/success",
		reason:   "At 90% of the capacity with tight deadlines, a limit outlasts the outage. The busy topic gains what the quiet one loses.",
	},
	{
		releases: []string{"0d699624"},
		scenario: "^seed (3067|3109):",
		figures:  "(group|enqueue)/during/p95-ms",
		reason:   "As in 0.8.0, a few calls take longer if a Shutdown meets a second fault. All succeed, and shedding plays no part.",
	},
	{
		releases: []string{"0d699624"},
		scenario: "^seed 2189:",
		figures:  "lease/during/success",
		reason:   "With one member down and another full, a leader refuses renewals too, to keep the last space for deletions.",
	},
	{
		releases: []string{"0d699624", "cb53a8ee"},
		scenario: "^seed 2007:",
		figures:  "node_degraded/during/listed",
		reason:   "The slow disk of a member that catches up counts as stalled on every build, but here already at the end of this phase.",
	},
}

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
