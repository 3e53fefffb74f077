//go:build integration

package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

var ifDead = stele.DecommissionOptions{IfDead: true}

// killAndAwaitMark kills a node other than node 0, and returns its name once it is marked dead.
func killAndAwaitMark(f *feature.Fixture, i int) string {
	name := f.Node(i).Status().Name
	f.Kill(i)
	f.Until("it is marked dead", func() bool {
		return slices.ContainsFunc(f.Node(0).Members(), func(m stele.Member) bool { return m.Name == name && m.Liveness.Dead })
	})
	return name
}

// requireBlocks checks that both the plan and the call give the code, and no other.
func requireBlocks(f *feature.Fixture, name string, opts stele.DecommissionOptions, code stele.BlockCode) {
	f.Helper()
	plan, err := f.Node(0).PlanDecommission(f.Ctx, name, opts)
	require.NoError(f, err)
	require.Len(f, plan.Blocked, 1)
	require.Equal(f, code, plan.Blocked[0].Code)

	_, err = f.Node(0).Decommission(f.Ctx, name, opts)
	var blocked *stele.BlockedError
	require.ErrorAs(f, err, &blocked)
	require.Equal(f, plan.Blocked, blocked.Blocked)
}

func TestIfDeadRefusesALiveNode(t *testing.T) {
	feature.Run(t, 4, func(f *feature.Fixture) {
		name := f.Node(3).Status().Name
		requireBlocks(f, name, ifDead, stele.BlockAlive)
		requireBlocks(f, name, stele.DecommissionOptions{IfDead: true, WhenPossible: true}, stele.BlockAlive)
		requireBlocks(f, name, stele.DecommissionOptions{IfDead: true, Force: true}, stele.BlockAlive)

		f.Kill(3)
		f.MetadataLeader()
		requireBlocks(f, name, ifDead, stele.BlockAlive)
		require.Empty(t, f.Node(0).Decommissions())
	})
}

func TestIfDeadKeepsThreeVoters(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Allow(10 * time.Minute)
		name := killAndAwaitMark(f, 2)
		requireBlocks(f, name, ifDead, stele.BlockVoters)
		requireBlocks(f, name, stele.DecommissionOptions{IfDead: true, WhenPossible: true}, stele.BlockVoters)

		// A running decommission is not forced either.
		f.OK(f.Node(0).Decommission(f.Ctx, name, stele.DecommissionOptions{WhenPossible: true}))
		requireBlocks(f, name, ifDead, stele.BlockVoters)

		f.Create("orders", stele.TopicConfig{Replicas: 2})
		f.Write("orders", 0, feature.Words("a b")...)
		f.Add()
		d, err := f.Node(0).Decommission(f.Ctx, name, ifDead)
		require.NoError(t, err)
		require.Equal(t, stele.SeatVoter, f.Node(0).Members()[3].Seat, "the call has waited for the promotion")
		f.OK(f.Node(0).Decommission(f.Ctx, name, ifDead))

		require.NoError(t, d.Wait(f.Ctx))
		require.Len(t, f.Node(0).Members(), 3)
		require.Equal(t, "a b", f.Text("orders"))
	})
}

func TestIfDeadCountsOtherDepartures(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 5, func(f *feature.Fixture) {
		f.Allow(10 * time.Minute)
		f.Create("orders", stele.TopicConfig{Replicas: 5}) // holds up every decommission
		for _, i := range []int{2, 3} {
			f.OK(f.Node(0).Decommission(f.Ctx, f.Node(i).Status().Name, stele.DecommissionOptions{WhenPossible: true}))
		}

		_, err := f.Node(0).Decommission(f.Ctx, killAndAwaitMark(f, 4), stele.DecommissionOptions{IfDead: true, WhenPossible: true})
		require.ErrorContains(t, err, "only 2 of the required 3 voters")
	})
}

func TestIfDeadWithForceLeavesTwoVoters(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Allow(10 * time.Minute)
		d, err := f.Node(0).Decommission(f.Ctx, killAndAwaitMark(f, 2), stele.DecommissionOptions{IfDead: true, Force: true})
		require.NoError(t, err)
		require.NoError(t, d.Wait(f.Ctx))
		require.Len(t, f.Node(0).Members(), 2)
	})
}
