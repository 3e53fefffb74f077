package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// keptBuild returns a build that has a report of seed 1 for each run, and that fails any further run.
func keptBuild(t *testing.T, role string, supported bool, kept runs) build {
	b := build{
		role:   role,
		dir:    t.TempDir(),
		prefix: role,
	}

	for i, figures := range kept {
		text, err := json.Marshal(report{Supported: supported, Figures: figures})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(b.dir, fmt.Sprintf("%s-1-%d.json", role, i+1)), text, 0o600))
	}
	return b
}

func TestASeedIsWorseOnlyIfNewRunsConfirmTheFirst(t *testing.T) {
	good := func(n int) []float64 { return slices.Repeat([]float64{0.6}, n) }
	bad := func(n int) []float64 { return slices.Repeat([]float64{0.4}, n) }

	for _, test := range []struct {
		name          string
		release, tree []float64
		want          verdict
		says          string
	}{
		{"equal builds need no new runs", good(1), good(1), seedPassed, "ok after 2 runs"},
		{"always worse", good(20), bad(20), seedWorse, "WORSE"},
		{"worse in a third of the new runs", good(20), slices.Concat(bad(10), good(10)), seedWorse, "WORSE"},
		{"five unlucky runs", slices.Concat(good(13), bad(7)), slices.Concat(bad(12), good(8)), seedUnconfirmed, queueSuccess},
		{"the first runs do not count again", good(20), slices.Concat(bad(6), good(14)), seedUnconfirmed, queueSuccess},
		{"all new runs are alike", good(20), slices.Concat(bad(5), good(15)), seedUnconfirmed, queueSuccess},
		{"a new run of the tree does not finish", good(20), bad(6), seedFailed, "the tree did not finish"},
		{"a new run of the release does not finish", good(6), bad(20), seedFailed, "the release did not finish"},
	} {
		c := comparison{
			release: keptBuild(t, "release", true, each(queueSuccess, test.release...)),
			tree:    keptBuild(t, "tree", true, each(queueSuccess, test.tree...)),
		}

		text, result := c.try(1, false)
		assert.Equal(t, test.want, result, test.name)
		assert.Contains(t, text, test.says, test.name)
	}
}

func TestOnlySafetyIsJudgedOutsideTheSupportedConditions(t *testing.T) {
	for name, outside := range map[string]verdict{
		"put/after/p95-ms":          seedPassed,
		"queue/during/dead-letters": seedPassed,
		"queue/during/repeats":      seedWorse,
		"reader/end/missing":        seedFailed,
		"put/end/stuck":             seedFailed,
	} {
		inside := seedWorse
		if outside == seedFailed {
			inside = seedFailed
		}

		for supported, want := range map[bool]verdict{true: inside, false: outside} {
			c := comparison{
				release: keptBuild(t, "release", supported, slices.Repeat(each(name, 0), 20)),
				tree:    keptBuild(t, "tree", supported, slices.Repeat(each(name, 100), 20)),
			}

			text, result := c.try(1, false)
			assert.Equal(t, want, result, text)
		}
	}
}

func TestOneRunWithAMissingRecordFailsTheSeedEvenIfTheReleaseHasItToo(t *testing.T) {
	c := comparison{
		release: keptBuild(t, "release", true, each("reader/end/missing", 1)),
		tree:    keptBuild(t, "tree", true, each("reader/end/missing", 1)),
	}

	text, result := c.try(1, false)
	assert.Equal(t, seedFailed, result)
	assert.Contains(t, text, "reader/end/missing")
}
