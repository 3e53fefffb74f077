// Compare runs ordinary services on a release and on the tree, and reports where the tree is worse.
// .ci/compare builds package service against both, and calls this program with the two binaries.
//
// A seed fixes the service, its requests and its events, but not the order of goroutines or the election
// timeouts, so two runs of one build differ. If a figure of the tree looks worse, the seed is repeated on both
// builds. The figure counts as a regression only if, after five runs of each, the tree's best run is
// still clearly worse than the release's worst, and if new runs of both builds confirm that. A reviewer then
// decides whether the change is worth its price.
//
// The program fails only if a run does not finish, or if any run of the tree has a missing record or a stuck call.
// Outside the supported conditions, only those and repeated records count.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// maxRuns bounds the first runs of one seed on each build. A figure that is a coin toss, such as whether a lease
	// survives, looks like a regression in one of 4^maxRuns seeds.
	maxRuns = 5
	// confirmingRuns is how many new runs each build gets if a figure is worse in all first runs.
	confirmingRuns = 15
)

// A verdict is the result of one seed.
type verdict string

const (
	seedPassed      verdict = "ok"
	seedUnconfirmed verdict = "unconfirmed" // a figure was worse in the first runs, but not clearly in the new ones
	seedWorse       verdict = "worse"
	seedFailed      verdict = "FAIL"
)

func main() {
	var (
		name          = flag.String("name", "", "the release's commit, for the summary")
		release       = flag.String("release", "", "the release's binary of package service")
		tree          = flag.String("tree", "", "the tree's binary of package service")
		from          = flag.Uint64("from", 1, "the first seed")
		seeds         = flag.Uint64("seeds", 1000, "the number of seeds")
		limit         = flag.Duration("for", 24*time.Hour, "start no seed after this time")
		parallel      = flag.Int("parallel", runtime.NumCPU(), "the seeds that run at once")
		keep          = flag.String("keep", "", "the directory for the reports; a binary does not repeat the runs that it finds there")
		verbose       = flag.Bool("v", false, "print all figures, and not only those that are worse")
		cover         = flag.Bool("cover", false, "list the changed functions that no seed ran; the tree's binary must be built with -cover")
		releaseSource = flag.String("release-source", "", "the release's source directory, for -cover")
		treeSource    = flag.String("tree-source", ".", "the tree's source directory, for -cover")
	)
	flag.Parse()

	var c comparison
	var err error
	if c.release, err = newBuild("release", *release, *keep); err != nil {
		log.Fatal(err)
	}
	if c.tree, err = newBuild("tree", *tree, *keep); err != nil {
		log.Fatal(err)
	}

	var changes []function
	if *cover {
		old, oldErr := functionsOf(os.DirFS(*releaseSource))
		current, err := functionsOf(os.DirFS(*treeSource))
		if err := errors.Join(oldErr, err); err != nil {
			log.Fatal(err)
		}
		changes = changed(old, current)
		c.tree.cover = &coverage{ran: map[string]map[int]bool{}}
	}

	var (
		began   = time.Now()
		running errgroup.Group
		mu      sync.Mutex
		ran     int
		results = map[verdict][]uint64{}
	)
	running.SetLimit(*parallel)

	for seed := *from; seed < *from+*seeds; seed++ {
		running.Go(func() error {
			if time.Since(began) > *limit {
				return nil
			}
			text, result := c.try(seed, *verbose)

			mu.Lock()
			defer mu.Unlock()
			fmt.Print(text)
			ran++
			results[result] = append(results[result], seed)
			return nil
		})
	}
	_ = running.Wait() // the functions return no error

	if *cover {
		fmt.Print(c.tree.cover.describe(changes))
	}
	if doubtful := results[seedUnconfirmed]; len(doubtful) > 0 {
		fmt.Printf("seeds that looked worse at first, but were not confirmed: %v\n", doubtful)
	}

	if worse := results[seedWorse]; len(worse) > 0 {
		fmt.Printf("seeds with figures that are worse: %v\n", worse)
	}

	failed := results[seedFailed]
	fmt.Printf("%d seeds against %s, of which %d failed: %v\n", ran, *name, len(failed), failed)
	if len(failed) > 0 {
		os.Exit(1)
	}
}

type comparison struct{ release, tree build }

// try compares the builds with one seed, and describes the result.
func (c comparison) try(seed uint64, verbose bool) (text string, result verdict) {
	var release, tree runs
	var scenario string
	var regressions []string

	// The builds take turns, until nothing looks worse.
	for limit := maxRuns; len(tree) == 0 || (len(regressions) > 0 && len(release) < limit); {
		next := c.release
		results := &release
		if len(release) > 0 && len(tree) <= len(release) && len(tree) < limit {
			next = c.tree
			results = &tree
		}

		r, err := next.run(seed, len(*results)+1)
		if err != nil {
			return fmt.Sprintf("seed %d: FAIL: %v\n", seed, err), seedFailed
		}

		scenario = r.Scenario
		if !r.Supported {
			scenario += "; speed is not judged"
		}
		*results = append(*results, r.Figures)

		regressions = promised(worse(release, tree), r.Supported)

		// Two or three values are easily all worse by chance.
		if someRunLacks(slices.Concat(release, tree), regressions) {
			limit = 2 * maxRuns
		}
	}

	regressions, rare := splitRare(release, tree, regressions)

	// The first runs selected these figures, so only new ones can judge them.
	var unconfirmed []string
	if len(regressions) > 0 {
		newRelease, newTree, err := c.repeat(seed, max(len(release), len(tree)))
		if err != nil {
			return fmt.Sprintf("seed %d: FAIL: %v\n", seed, err), seedFailed
		}

		regressions, unconfirmed = splitUnconfirmed(newRelease, newTree, regressions)
		release = append(release, newRelease...)
		tree = append(tree, newTree...)
	}

	switch {
	case len(regressions) > 0:
		result = seedWorse
	case len(unconfirmed) > 0:
		result = seedUnconfirmed
	default:
		result = seedPassed
	}

	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %s after %d runs: %s\n", seed, result, len(release)+len(tree), scenario)

	for _, name := range slices.Sorted(maps.Keys(namesOf(release, tree))) {
		mark := ""
		switch {
		case slices.Contains(regressions, name):
			mark = "WORSE"
		case slices.Contains(rare, name):
			mark = "too few"
		case slices.Contains(unconfirmed, name):
			mark = "unconfirmed"
		case !verbose:
			continue
		}
		fmt.Fprintf(&b, "  %-11s %-36s release %.4g, tree %.4g\n", mark, name, release.values(name), tree.values(name))
	}
	return b.String(), result
}

// repeat makes the confirming runs of a seed. Their numbers follow last, so that no kept report of a first run is reused.
func (c comparison) repeat(seed uint64, last int) (release, tree runs, _ error) {
	for n := last + 1; n <= last+confirmingRuns; n++ {
		old, err := c.release.run(seed, n)
		if err != nil {
			return nil, nil, err
		}
		release = append(release, old.Figures)

		current, err := c.tree.run(seed, n)
		if err != nil {
			return nil, nil, err
		}
		tree = append(tree, current.Figures)
	}
	return release, tree, nil
}
