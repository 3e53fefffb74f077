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
	releases: []string{"99c75702", "7e73f899"},
	scenario: "; crawl of ",
	figures:  "replication_stalled/(during|after)/listed",
	reason:   "A leader whose link crawls hands over, and is listed for as long as it avoids leadership.",
}, {
	releases: []string{"99c75702", "7e73f899"},
	scenario: "; crawl of ",
	figures:  "create-topic/after/p95-ms",
	reason: "That node avoids leadership for a minute, even if its link recovers sooner. A new partition that prefers it " +
		"gets another leader after an election timeout.",
}, {
	releases: []string{"99c75702", "7e73f899"},
	scenario: "^seed 1: ",
	figures:  "produce-async/during/p95-ms|produce-rarely/during/success",
	reason: "A restarted member writes while its disk stalls, so the leaders get whole bursts, as in the calm phases. Those exceed " +
		"the page that the simulated disks write for free. On the releases that member's calls wait or fail, and the rest fit.",
}, {
	releases: []string{"99c75702", "7e73f899"},
	scenario: "; shutdown of member . and . more ",
	figures:  "dead_letters_waiting/during/listed",
	reason:   "A restarted cluster has its leaders sooner, so it lists its dead letters sooner. Their number is judged separately.",
}, {
	releases: []string{"99c75702", "7e73f899"},
	scenario: "^seed 4: ",
	figures:  "(produce|reader)/during/p95-ms",
	reason: "The leaders are even again soon after the restart of the past. Two of six partitions therefore have their leader beyond " +
		"the cut link instead of one, so that more than 5% of the calls wait for it.",
}, {
	releases: []string{"7e73f899"},
	scenario: "^seed (122|136): ",
	figures:  "delete-topic/during/p95-ms",
	reason:   "A deletion asks the members for their DeleteGrace, and waits 100 ms for one that does not respond.",
}, {
	releases: []string{"7e73f899"},
	scenario: "^seed 134: ",
	figures:  "delete-topic/during/p95-ms",
	reason: "A restarted member's process opens at once, so it gets more deletions while catch-up saturates its disk. Those take " +
		"as long on the release, and are as many if both processes open after six seconds.",
}, {
	releases: []string{"7e73f899"},
	scenario: "^seed 130: ",
	figures:  "lease/during/lost",
	reason:   "The client wins the first race for the lease. On the release a member does, whose own stop is not counted as a loss.",
}, {
	releases: []string{"7e73f899"},
	scenario: "^seed 95: ",
	figures:  "cluster/after/success",
	reason:   "The members' processes are back sooner, so they make more of the transactions that miss their deadline on both builds.",
}, {
	releases: []string{"7e73f899"},
	scenario: "^seed (36|76|90|103): ",
	figures:  "queue/after/median-ms|produce-rarely/before/success|reader/before/p95-ms|partitions_offline/during/listed",
	reason:   "The faster start moves the load against the nodes' timers. With ten different pauses before the load, the builds are level.",
}, {
	releases: []string{"7e73f899"},
	scenario: "^seed (33|90): ",
	figures:  "(put|reader)/before/median-ms",
	reason:   "The same, but for a median of seven seconds. Over twelve different pauses and warm-ups, the builds are level.",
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
