//go:build integration

package sim

import (
	"flag"
	"testing"
	"testing/cryptotest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

var (
	seeds   = flag.Int("sim.seeds", longtest.Sizes(5, 15, 30), "how many seeds to run; with -short a few, of less time")
	from    = flag.Uint64("sim.from", 1, "the first seed")
	seconds = flag.Int("sim.seconds", longtest.Pick(20, 60), "virtual seconds per seed")
)

func TestMain(m *testing.M) { testmain.Run(m) }

// run runs one seed, which also seeds raft's randomness.
func run(t *testing.T, seed uint64, opts Options) Result {
	cryptotest.SetGlobalRandom(t, seed)
	return Run(seed, opts)
}

// shape returns options with a cluster size that depends on the seed.
func shape(seed uint64, seconds int) Options {
	opts := Options{Seconds: seconds, Groups: 1 + int(seed%2)}
	switch {
	case seed%10 == 7:
		opts.Nodes = 5
	case seed%10 == 3:
		opts.Nodes = 1
	}
	return opts
}

// span returns the number of seeds and the virtual duration of each.
func span() (n, virtual int) {
	if testing.Short() {
		return min(*seeds, 15), min(*seconds, 20)
	}
	return *seeds, *seconds
}

// Property: R3, R4, R8, R9, R11, R13, R22, R25, R26, R29, R34
func TestSeeds(t *testing.T) {
	n, virtual := span()
	var sum Result
	for seed := *from; seed < *from+uint64(n); seed++ {
		res := run(t, seed, shape(seed, virtual))
		if res.Violation != nil {
			t.Fatalf("go test -tags integration ./internal/suite/sim -run TestSeeds -sim.from=%d -sim.seeds=1 -sim.seconds=%d\n%v", seed, virtual, res.Violation)
		}
		sum.Events += res.Events
		sum.Steps += res.Steps
		sum.Elections += res.Elections
		sum.Committed += res.Committed
		sum.Acked += res.Acked
		sum.Reads += res.Reads
		sum.Crashes += res.Crashes
	}
	t.Logf("%+v", sum)
	require.NotZero(t, sum.Acked)
	require.NotZero(t, sum.Reads)
}

// Property: R22
func TestStorms(t *testing.T) {
	n, virtual := span()
	var sum Result
	for seed := *from; seed < *from+uint64(n); seed++ {
		opts := shape(seed, max(virtual/3, 1)) // shorter, because faults are almost continuous
		opts.Storm = true
		res := run(t, seed, opts)
		if res.Violation != nil {
			t.Fatalf("go test -tags integration ./internal/suite/sim -run TestStorms -sim.from=%d -sim.seeds=1 -sim.seconds=%d\n%v", seed, virtual, res.Violation)
		}
		sum.Steps += res.Steps
		sum.Elections += res.Elections
		sum.Crashes += res.Crashes
		sum.Committed += res.Committed
	}
	t.Logf("%+v", sum)
}

// splits returns the options for a run whose leaders are cut off with one follower. Most begin
// with three voters, and add and replace replicas.
func splits(seed uint64, seconds int) Options {
	opts := Options{Nodes: 5, Voters: 3, Seconds: seconds, Splits: true, Members: true}
	if seed%4 == 0 {
		opts.Voters = 5
		opts.Members = false
	}
	return opts
}

// Property: R25
func TestSplits(t *testing.T) {
	n, virtual := span()
	var sum Result
	for seed := *from; seed < *from+uint64(n); seed++ {
		res := run(t, seed, splits(seed, virtual))
		if res.Violation != nil {
			t.Fatalf("go test -tags integration ./internal/suite/sim -run TestSplits -sim.from=%d -sim.seeds=1 -sim.seconds=%d\n%v", seed, virtual, res.Violation)
		}
		sum.Elections += res.Elections
		sum.Changes += res.Changes
		sum.Reads += res.Reads
	}
	t.Logf("%+v", sum)
	require.NotZero(t, sum.Reads)
}
