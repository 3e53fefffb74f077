//go:build integration

package e2e

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

var (
	reopens     = flag.Uint64("reopens", longtest.Pick[uint64](2, 12), "series of starts that a crash ends")
	reopensFrom = flag.Uint64("reopens.from", 1, "seed of the first")
)

// A single node, new or with records, is repeatedly killed or loses power during startup. It
// eventually starts with all its records.
//
// Property: S12, R22
func TestCrashesWhileANodeStarts(t *testing.T) {
	n := *reopens
	if testing.Short() {
		n = min(n, 2)
	}
	for seed := *reopensFrom; seed < *reopensFrom+n; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Nodes: 1, Seed: seed}, func(c *testcluster.Cluster) {
				rng := rand.New(rand.NewPCG(seed, 0))
				var want []string
				for round := range 3 {
					for range 1 + rng.IntN(4) {
						crashWhileStarting(c, rng)
					}
					c.StartAll()
					if round == 0 {
						mustCreate(c, 0, "orders", 1)
					}
					want = append(want, produceTo(c, 0, "orders", 0, round))
					require.Equal(c.T, want, readAll(c, 0, "orders", 0))
					[]func(int){c.Close, c.Kill, c.PowerLoss}[rng.IntN(3)](0)
				}
			})
		})
	}
}

// crashWhileStarting gives the only member the disk image of a uniformly random moment of its
// startup. The history does not see what the process did after it.
func crashWhileStarting(c *testcluster.Cluster, rng *rand.Rand) {
	var mu sync.Mutex
	disk, ops := c.Member(0).FS, 0
	how := []simfs.Survival{simfs.Kill, simfs.Random, simfs.Random, simfs.Strict}[rng.IntN(4)]
	var left *simfs.FS
	disk.SetHook(func(op simfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Seq != 0 {
			ops++
			if rng.IntN(ops) == 0 {
				left = disk.Image(how)
			}
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
	defer cancel()
	node, err := stele.Open(ctx, c.Config(0))
	require.NoError(c.T, err)
	err = node.WaitReady(ctx)
	node.Abort()
	require.NoError(c.T, err)
	c.Member(0).FS = left
}
