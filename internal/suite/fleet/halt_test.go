//go:build integration

package fleet

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// requireHalt requires that m does not get in sync, and that its probe and a problem give the reason.
func (f *fleet) requireHalt(m *machine, reason, advice string) {
	f.Helper()
	require.ErrorContains(f, m.node().WaitInSync(f.within(100*time.Second)), reason)

	p := f.problem("rollout_halted")
	require.Equal(f, m.name, p.Subject.Node)
	require.Contains(f, p.Detail, reason)
	require.Contains(f, p.Advice, advice)
}

func TestAnUndoHaltsWhileACrashedDiskHasAMajority(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 5, disposable: true, configure: slowTicks}, func(f *fleet) {
		verify := f.fill(10, bulkRecord)
		bad := f.all()[3:]
		f.crash(bad...)
		f.terminate(bad[0])

		replacement := f.launch(1)[0]
		f.requireHalt(replacement, "whose replicas on m4, m5 are down", "old image in place")

		// A member that has been in sync is needed back in service.
		survivor := f.all()[1]
		f.crash(survivor)
		f.start(survivor)
		f.waitInSync(survivor)

		f.start(bad[1])
		f.waitInSync(replacement)
		require.Zero(f, f.problem("rollout_halted"))
		f.terminate(bad[1])
		verify()
	})
}

// If no member has passed its probe, a halt would leave the load balancer without any node.
func TestOfflinePartitionsHaltNoNodeWhileNoMemberHasPassed(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 5, disposable: true, configure: slowTicks}, func(f *fleet) {
		f.fill(10, bulkRecord)
		f.terminate(f.all()[3:]...)
		survivors := f.all()

		replacement := f.launch(1)[0]
		f.requireHalt(replacement, "are down", "old image in place")

		// A fixed member forgets at a restart that it has passed.
		f.restartWith(func(cfg *stele.Config) {
			slowTicks(cfg)
			cfg.Disposable = false
		}, survivors...)
		f.waitInSync(replacement)
	})
}

func TestAFleetOfOneHandsOver(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 1, disposable: true, configure: slowTicks}, func(f *fleet) {
		verify := f.fill(2, bulkRecord)
		f.waitInSync(f.launch(1)...)
		f.retire(f.all()[0])
		verify()

		// What the next release declares while both nodes run gets two replicas.
		next := f.launch(1)[0]
		require.NoError(f, next.node().WaitReady(f.within(time.Minute)))
		require.NoError(f, put(f.within(time.Minute), next.node(), "a"))
		f.requireHalt(next, "`stele resize -topic _stele.kv.keys -replicas 1`", "Run the command")

		require.NoError(f, feature.ErrOf(f.first().SetReplicas(f.within(time.Minute), "_stele.kv.keys", 1)))
		f.waitInSync(next)
		f.retire(f.all()[0])
		verify()
		require.NoError(f, put(f.within(time.Minute), f.first(), "b"))
	})
}

func TestTopicsWithFewReplicasDoNotHaltADeploy(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		on := feature.On(f, f.first())
		on.Create("single", stele.TopicConfig{Partitions: 3, Replicas: 1})
		on.Create("double", stele.TopicConfig{Partitions: 3, Replicas: 2})
		f.waitInSync(f.launch(1)...)
		f.retire(f.all()[0])
		f.requireWritable("single")
		f.requireWritable("double")

		f.terminate(f.all()[0])
		f.waitInSync(f.launch(1)...)
		require.NotZero(f, f.problem("partitions_offline"))
	})
}

// failingStores is a release that can open no store.
func failingStores(cfg *stele.Config) {
	slowTicks(cfg)
	cfg.FS.(*simfs.FS).SetHook(func(op simfs.Op) error {
		if strings.Contains(op.Path, "/state/") {
			return errors.New("a bad release")
		}
		return nil
	})
}

// restartWith restarts machines in place, with another release.
func (f *fleet) restartWith(release func(*stele.Config), machines ...*machine) {
	f.configure = release
	f.crash(machines...)
	f.start(machines...)
}

func TestAReleaseWhoseStoresFailHalts(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		require.NoError(f, put(f.within(time.Minute), f.first(), "a"))

		f.configure = failingStores
		first := f.launch(1)[0]
		f.waitInSync(first)
		f.retire(f.all()[0])
		second := f.launch(1)[0]
		f.requireHalt(second, "the store _stele.kv.keys has failed on m4", "old image in place")
		require.NoError(f, put(f.within(time.Minute), f.first(), "b"))

		f.restartWith(slowTicks, first, second)
		f.waitInSync(first, second)
	})
}

func TestTheFixForAStoppedStoreDeploys(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		require.NoError(f, put(f.within(time.Minute), f.first(), "a"))
		f.restartWith(failingStores, f.all()...)
		f.waitInSync(f.all()...)
		require.NotZero(f, f.problem("store_unavailable"))

		f.configure = slowTicks
		for _, old := range f.all() {
			f.waitInSync(f.launch(1)...)
			f.retire(old)
		}
		require.NoError(f, put(f.within(time.Minute), f.first(), "b"))
	})
}

// flap keeps a machine down for 5 s and up for 5 s. It calls observe before each further crash.
func (f *fleet) flap(m *machine, times int, observe func()) {
	for range times {
		f.crash(m)
		virtual.Sleep(5 * time.Second)
		f.start(m)
		virtual.Sleep(5 * time.Second)
		observe()
	}
}

func TestAMemberThatKeepsCrashingIsNamed(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 3, disposable: true}, func(f *fleet) {
		verify := f.fill(3, bulkRecord)
		crashing := f.all()[2]
		fix := f.launch(1)[0]
		f.flap(crashing, 10, func() { require.False(f, passes(fix.node().InSyncHandler())) })

		const reason = "m3 keeps going down"
		require.ErrorContains(f, fix.node().WaitInSync(f.within(0)), reason)
		require.Contains(f, f.problem("rollout_halted").Detail, reason)
		require.Contains(f, f.problem("rollout_halted").Advice, "`stele can-stop`")

		plan, err := f.first().PlanStop(f.within(time.Minute), crashing.name)
		require.NoError(f, err)
		require.True(f, plan.Safe())
		f.terminate(crashing)
		f.waitInSync(fix)
		verify()
	})
}

func TestLeadershipReturnsOnlyToANodeThatStaysUp(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3}, func(f *fleet) {
		f.fill(6, bulkRecord)
		m := f.all()[2]
		leads := func() (n int) {
			for _, p := range m.node().Status().Partitions {
				n += oneIf(p.Role.IsLeader())
			}
			return n
		}

		f.flap(m, 5, func() { require.Zero(f, leads()) })
		f.until(70*time.Second, "it leads again", func() bool { return leads() == 2 })

		f.flap(m, 1, func() {})
		f.until(15*time.Second, "a single restart delays nothing", func() bool { return leads() == 2 })
	})
}

func TestOnlyAMemberWithDataWaitsToStopWithoutAQuorum(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowCopies}, func(f *fleet) {
		f.fill(1, bulkBytes)
		old := f.all()
		empty := f.launch(3)
		f.waitInSync(empty...)

		// The hand-over has begun when the node is cut off.
		require.ErrorIs(f, old[0].node().WaitToStop(f.within(3*time.Second)), stele.ErrOutcomeUnknown)
		require.Equal(f, stele.Drains, f.member(old[0]).Liveness.Departure)
		var spare *machine
		for _, m := range empty {
			if f.replicasOn(m) == 0 && f.member(m).Seat == stele.SeatLearner {
				spare = m
			}
		}
		f.split(old[0], spare)

		node := old[0].node()
		stopped := make(chan error, 1)
		go func() { stopped <- node.WaitToStop(f.Context()) }()
		virtual.Sleep(40 * time.Second)
		require.Empty(f, stopped)
		require.Contains(f, f.problem("stop_waiting").Detail, "start the members that are down")

		began := time.Now()
		require.NoError(f, spare.node().WaitToStop(f.within(time.Minute)))
		require.Zero(f, time.Since(began))
	})
}

func TestAnEmptyObserverWaitsForNoReplacement(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		f.configure = func(cfg *stele.Config) {
			slowTicks(cfg)
			cfg.Observer = true
		}
		observer := f.launch(1)
		f.waitInSync(observer...)
		f.crash(f.all()[2])
		virtual.Sleep(45 * time.Second)

		began := time.Now()
		f.retire(observer...)
		require.Less(f, time.Since(began), time.Second)
		f.until(5*time.Second, "it is no member", func() bool { return len(f.first().Members()) == 3 })
	})
}

func TestAnEmptyStandbyStopsAtOnce(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		// The stops fall at different points between the leader's probes.
		for step := range time.Duration(4) {
			standby := f.launch(1)[0]
			f.waitInSync(standby)
			virtual.Sleep(step * 600 * time.Millisecond)

			began := time.Now()
			require.NoError(f, standby.node().Shutdown(f.within(time.Minute)))
			require.Less(f, time.Since(began), 500*time.Millisecond)

			f.terminate(standby)
			f.until(5*time.Second, "it is no member", func() bool { return len(f.first().Members()) == 3 })
		}
	})
}

func TestAnEmptyNodeWarnsALoadBalancerThatProbesIt(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		standby := f.launch(1)[0]
		f.waitInSync(standby)
		probe := standby.node().ReadyHandler().ServeHTTP
		require.HTTPSuccess(f, probe, "GET", "/ready", nil)

		stopped := make(chan error, 1)
		go func() { stopped <- standby.node().WaitToStop(f.within(time.Minute)) }()

		virtual.Sleep(4 * time.Second)
		require.HTTPBodyContains(f, probe, "GET", "/ready", nil, "draining")
		require.Empty(f, stopped)
		require.NoError(f, <-stopped)
	})
}

func TestADecommissionWithoutRoomSaysSo(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: smallReserve}, func(f *fleet) {
		f.fill(3, 512<<10)
		f.leave(f.launch(1)[0], 1<<20)
		ctx := f.within(10 * time.Minute)
		dryRun := func() []stele.Block {
			plan, err := f.first().PlanDecommission(ctx, "m3", stele.DecommissionOptions{})
			require.NoError(f, err)
			return plan.Blocked
		}
		requireNoRoom := func(blocked []stele.Block) {
			require.Len(f, blocked, 1)
			require.Contains(f, blocked[0].Reason, "MiB to m4")
		}
		virtual.Sleep(15 * time.Second) // until the leader has measured the disk
		requireNoRoom(dryRun())

		leaving, err := f.first().Decommission(ctx, "m3", stele.DecommissionOptions{})
		require.NoError(f, err)
		virtual.Sleep(10 * time.Second)
		for _, m := range f.all() {
			requireNoRoom(m.node().Decommissions()[0].Blocked)
		}

		f.addAdvisedSpace()
		require.Empty(f, dryRun())
		require.NoError(f, leaving.Wait(ctx))
	})
}
