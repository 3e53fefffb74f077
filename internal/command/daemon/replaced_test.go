//go:build integration

package daemon

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/archive"
)

// withShop calls test with three nodes that have archived "a": once with initial members, and once as a fleet.
func withShop(t *testing.T, test func(*deployment, *bucket.Memory)) {
	longtest.SkipSlow(t)
	for name, fleet := range map[string]bool{"peers": false, "fleet": true} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				store := newStore("own")
				require.NoError(t, archive.Init(t.Context(), store, "shop"))

				d := newDeployment(t, "shop", 3, 0)
				d.fleet = fleet
				require.Nil(t, d.start(autoFlags))
				d.save("a")
				test(d, store)
			})
		})
	}
}

var reinstateAdvice = regexp.MustCompile("`stele archive reinstate -discard (\\S+)`")

// requireReplaced checks that a start was refused with both ways on, and that clients get no data either.
func (d *deployment) requireReplaced(why *Unready) {
	d.Helper()
	require.NotNil(d, why, "it is ready with old data")
	require.Equal(d, "replaced", why.Code, why.Reason)
	require.Contains(d, why.Reason, "empty data directories")
	require.Regexp(d, reinstateAdvice, why.Reason)
	require.Contains(d, d.problems(), "archive_replaced")
	require.NotContains(d, d.problems(), "archive_shared")

	client := d.connect()
	defer client.Abort()
	producer, err := client.NewProducer(stele.ProducerConfig{})
	require.NoError(d, err)
	_, err = producer.Produce(d.Within(10*time.Second), "t", stele.Record{Value: []byte("lost")}) // outlasts an election
	require.Error(d, err)
}

// reinstate runs the command that a refusal names.
func (d *deployment) reinstate(why *Unready) {
	d.Helper()
	d.OK(archive.Reinstate(d.Ctx, d.Current(), archive.ReinstateConfig{Discard: reinstateAdvice.FindStringSubmatch(why.Reason)[1]}))
	require.Nil(d, d.settle())
}

func TestVolumesAreMissingForOneBoot(t *testing.T) {
	withShop(t, func(mounted *deployment, store *bucket.Memory) {
		unmounted := mounted.withEmptyDisks(0)
		require.Nil(unmounted, unmounted.start(autoFlags))
		unmounted.save("b")
		unmounted.kill()

		objects := store.Keys("")
		why := mounted.start(autoFlags)
		mounted.requireReplaced(why)
		require.Equal(mounted, objects, store.Keys(""))

		mounted.reinstate(why)
		mounted.save("c")
		require.Equal(mounted, "a c", mounted.text())
		mounted.kill()
		unmounted.requireReplaced(unmounted.start(autoFlags))
	})
}

// loseAllBut loses two disks of three, and later wipes the survivor's while the others run. The nodes must say what is left to do.
func (d *deployment) loseAllBut(survivor int, line string) {
	d.Helper()
	requireAdvice := func(advice string, codes ...string) {
		for i := range 3 {
			all, err := d.sim.Node(i).Problems(d.Ctx)
			require.NoError(d, err)
			advises := func(p stele.Problem) bool {
				return slices.Contains(codes, p.Code) && strings.Contains(p.Advice, advice)
			}
			require.True(d, slices.ContainsFunc(all, advises), "node %d lists %v", i, all)
		}
	}
	const emptyAll = "stop all nodes, empty all data directories"

	d.kill()
	d.sim.Wipe((survivor + 1) % 3)
	d.sim.Wipe((survivor + 2) % 3)
	d.boot(line)
	time.Sleep(10 * time.Second)
	requireAdvice(emptyAll, "no_ready_node", "cluster_not_found") // a disposable survivor at first responds like a new node

	advice := emptyAll
	if d.fleet { // its empty nodes have promised nothing
		advice = "stele init"
	}
	d.sim.Kill(survivor)
	d.sim.Wipe(survivor)
	d.sim.Start(survivor)
	for range 2 { // neither silence nor a restart makes them forget the cluster
		time.Sleep(time.Minute)
		requireAdvice(advice, "cluster_not_found")
		for i := range 3 {
			require.Contains(d, d.sim.Node(i).Readiness().Reason, advice)
		}
		d.kill()
		d.boot(line)
	}
}

func TestNodesSayWhatIsLeftAfterAPartialLoss(t *testing.T) {
	withShop(t, func(d *deployment, _ *bucket.Memory) {
		for _, survivor := range []int{0, 2} { // the first is the one that forms a cluster
			d.loseAllBut(survivor, autoFlags)
			if d.fleet {
				d.OK(d.Current().Bootstrap(d.Ctx, stele.BootstrapOptions{}))
				require.Nil(d, d.settle())
			} else {
				d = d.withEmptyDisks(0)
				require.Nil(d, d.start(autoFlags))
			}
			require.Equal(d, "a", d.text())
		}
	})
}
