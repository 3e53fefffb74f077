//go:build integration

package e2e

import (
	"flag"
	"fmt"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

var (
	recreate     = flag.Uint64("recreate", longtest.Pick[uint64](3, 5), "stories of a topic that is made again to run")
	recreateSeed = flag.Uint64("recreate.seed", 1, "of the first of them; the next one has the next seed")
	recreateLog  = flag.Bool("recreate.log", false, "show what the nodes log")
)

// roles are what the member is that goes down.
var roles = []string{
	"voter",    // of three: it votes on the metadata, and in the topic's partitions
	"observer", // of four: it does not vote on the metadata, and does in the partitions
	"learner",  // of four: a partition of the topic is being moved to it, and it does not vote there yet
}

// downSteps are when it goes down, in a life of the topic.
var downSteps = []string{
	"before",   // the first life is made
	"create",   // while that is made
	"created",  // when a life was made that will be over, and nothing written yet
	"produce",  // while records are written
	"deleting", // when some node knows that the life is being deleted
	"sealed",   // when its last partition was sealed
	"deleted",  // when some node knows that it was deleted
	"purge",    // while it moves its own copy aside
	"recreate", // while the next life is made
	"startup",  // once more, while it starts after all lives but the last were over
	"reclaim",  // while it unlinks what it had set aside
}

// recreations are how often the topic is made again.
var recreations = []int{1, 2, 5}

// scenarioKind is one kind of scenario.
type scenarioKind struct {
	role, step string
	again      int
}

// scenarioKinds returns all valid kinds. A topic that does not exist yet has no learner.
func scenarioKinds() (all []scenarioKind) {
	for _, role := range roles {
		for _, step := range downSteps {
			for _, again := range recreations {
				if role != "learner" || step != "before" && step != "create" {
					all = append(all, scenarioKind{role, step, again})
				}
			}
		}
	}
	return all
}

// scenarioCounts counts the runs of each kind that reached their intended step.
type scenarioCounts map[scenarioKind]int

func (n scenarioCounts) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%-10s", "")
	for _, role := range roles {
		for _, again := range recreations {
			fmt.Fprintf(&b, "%12s", fmt.Sprint(role, " ", again))
		}
	}
	total := 0
	for _, step := range downSteps {
		fmt.Fprintf(&b, "\n%-10s", step)
		for _, role := range roles {
			for _, again := range recreations {
				fmt.Fprintf(&b, "%12d", n[scenarioKind{role, step, again}])
				total += n[scenarioKind{role, step, again}]
			}
		}
	}
	fmt.Fprintf(&b, "\n%d in all", total)
	return b.String()
}

// A topic is deleted and recreated up to five times under load, while a member goes down at some
// step and later returns. No record, offset or producer state of an earlier incarnation ever
// appears in a later one. The last incarnation has each acknowledged record once, on identical
// replicas, and no files of the others remain. A seed fixes the scenario and the faults but not
// the goroutine order, so runs that miss their intended step are not counted.
//
//	STELE_LONG=1 go test -tags integration ./internal/suite/e2e -run TestRecreate -recreate=1000
//	STELE_LONG=1 go test -tags integration ./internal/suite/e2e -run TestRecreate -recreate=1 -recreate.seed=17 -v
//
// Property: I4
func TestRecreate(t *testing.T) {
	longtest.SkipSlow(t)
	n := *recreate
	if testing.Short() {
		n = min(n, 2)
	}
	counts := scenarioCounts{}
	for seed := *recreateSeed; seed < *recreateSeed+n; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newRecreateScenario(seed)
			testcluster.Run(t, s.options(t), s.run)
			if s.came {
				counts[s.cell]++
			} else {
				t.Logf("seed %d: %v was missed: %s", seed, s.cell, s.missed)
			}
		})
	}
	t.Logf("stories that came to their moment:\n%v", counts)
	if len(counts) == 0 {
		t.Errorf("none of %d seeds reached its fault point", n)
	}
}
