// Compare runs ordinary services on a release and on the tree, and fails where the tree is worse.
// .ci/compare builds package service against both, and calls this program with the two binaries.
//
// A seed fixes the service, its requests and its events, but not the order of goroutines or the election
// timeouts, so two runs of one build differ. If a figure of the tree looks worse, the seed is repeated on both
// builds. The figure counts as a regression only if, after five runs of each, the tree's best run is
// still clearly worse than the release's worst. Changes that are intended are listed in intended.go.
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

// maxRuns bounds the runs of one seed on each build. A figure that is a coin toss, such as whether a lease
// survives, looks like a regression in one of 4^maxRuns seeds.
const maxRuns = 5

func main() {
	var (
		name          = flag.String("name", "", "the release's commit, as intended.go spells it")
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

	c := comparison{name: *name}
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
		failed  []uint64
	)
	running.SetLimit(*parallel)

	for seed := *from; seed < *from+*seeds; seed++ {
		running.Go(func() error {
			if time.Since(began) > *limit {
				return nil
			}
			text, passed := c.try(seed, *verbose)

			mu.Lock()
			defer mu.Unlock()
			fmt.Print(text)
			ran++
			if !passed {
				failed = append(failed, seed)
			}
			return nil
		})
	}
	_ = running.Wait() // the functions return no error

	if *cover {
		fmt.Print(c.tree.cover.describe(changes))
	}
	fmt.Printf("%d seeds against %s, of which %d failed: %v\n", ran, *name, len(failed), failed)
	if len(failed) > 0 {
		os.Exit(1)
	}
}

type comparison struct {
	name          string
	release, tree build
}

// try compares the builds with one seed, and describes the result.
func (c comparison) try(seed uint64, verbose bool) (text string, passed bool) {
	var release, tree runs
	var scenario string
	var regressions, excused []string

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
			return fmt.Sprintf("seed %d: FAIL: %v\n", seed, err), false
		}

		scenario = r.Scenario
		*results = append(*results, r.Figures)
		regressions, excused = splitIntended(intended, c.name, fmt.Sprintf("seed %d: %s", seed, scenario), worse(release, tree))

		// Two or three values are easily all worse by chance.
		if someRunLacks(slices.Concat(release, tree), regressions) {
			limit = 2 * maxRuns
		}
	}

	regressions, rare := splitRare(release, tree, regressions)

	var b strings.Builder
	verdict := "ok"
	if len(regressions) > 0 {
		verdict = "FAIL"
	}
	fmt.Fprintf(&b, "seed %d: %s after %d runs: %s\n", seed, verdict, len(release)+len(tree), scenario)

	for _, name := range slices.Sorted(maps.Keys(namesOf(release, tree))) {
		mark := ""
		switch {
		case slices.Contains(regressions, name):
			mark = "WORSE"
		case slices.Contains(excused, name):
			mark = "intended"
		case slices.Contains(rare, name):
			mark = "too few"
		case !verbose:
			continue
		}
		fmt.Fprintf(&b, "  %-8s %-36s release %.4g, tree %.4g\n", mark, name, release.values(name), tree.values(name))
	}
	return b.String(), len(regressions) == 0
}
