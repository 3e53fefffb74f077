//go:build integration

package fleet

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func (f *fleet) create(topic string) {
	f.Helper()
	feature.On(f, f.first()).Create(topic, stele.TopicConfig{Partitions: 4})
}

// member returns the newest member with m's name, or the zero value.
func (f *fleet) member(m *machine) (newest stele.Member) {
	for _, member := range f.first().Members() {
		if member.Name == m.name {
			newest = member
		}
	}
	return newest
}

func (f *fleet) replicasOf(node stele.NodeID) uint64 {
	n, _, err := f.first().Internals().Meta.Load(node)
	require.NoError(f, err)
	return n
}

func TestOnlyAsManyConcurrentDecommissionsStartAsCanFinish(t *testing.T) {
	for _, c := range []struct{ size, calls, want int }{{4, 3, 1}, {8, 6, 5}}[:longtest.Sizes(1, 2, 2)] {
		run(t, options{size: c.size}, func(f *fleet) {
			f.create("orders")
			ctx := f.within(5 * time.Minute)
			errs := make([]error, c.calls)
			var calls sync.WaitGroup
			for i, m := range f.all()[:c.calls] {
				calls.Go(func() {
					var d *stele.Decommission
					if d, errs[i] = m.node().Decommission(ctx, m.name, stele.DecommissionOptions{}); errs[i] == nil {
						errs[i] = d.Wait(ctx)
					}
				})
			}
			calls.Wait()

			unblocked := slices.DeleteFunc(errs, func(err error) bool { return errors.As(err, new(*stele.BlockedError)) })
			require.Equal(f, make([]error, c.want), unblocked)
		})
	}
}

func TestLeadershipDoesNotCircleAmongDrainingVoters(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 5}, func(f *fleet) {
		voters := f.all()
		learners := f.launch(3)
		f.waitInSync(learners...)
		virtual.Sleep(20 * time.Second) // until the learners may be promoted

		// A probe gives each voter its notice, so that all of them drain before the first can leave.
		for _, m := range voters {
			require.HTTPSuccess(f, m.node().ReadyHandler().ServeHTTP, http.MethodGet, "/", nil)
		}

		staying := learners[0].node()
		term := func() int { return int(staying.Internals().Meta.Group().Status().Term) }
		before := term()

		ctx := f.within(2 * time.Minute)
		var started []*stele.Decommission
		for _, m := range voters {
			d, err := staying.Decommission(ctx, m.name, stele.DecommissionOptions{})
			require.NoError(f, err)
			started = append(started, d)
		}

		for _, d := range started {
			require.NoError(f, d.Wait(ctx))
		}
		require.Equal(f, before+1, term(), "leadership passes once, to a node that stays")
	})
}

func TestADrainingNodeFailsItsProbeBeforeItRefusesWrites(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3}, func(f *fleet) {
		f.create("orders")
		m := f.all()[2]
		id := f.member(m).Node
		ctx := f.within(5 * time.Minute)
		ready := func() bool {
			w := httptest.NewRecorder()
			m.node().ReadyHandler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
			return w.Code == http.StatusOK
		}

		_, err := f.first().Decommission(ctx, m.name, stele.DecommissionOptions{WhenPossible: true})
		require.NoError(f, err)
		virtual.Sleep(20 * time.Second)
		require.True(f, ready(), "its replicas have nowhere to go")
		require.NoError(f, produce(ctx, m.node(), "a"))

		f.launch(1)
		f.until(time.Minute, "the probe fails", func() bool { return !ready() })
		virtual.Sleep(3500 * time.Millisecond)
		require.Zero(f, f.replicasOf(id))
		require.NoError(f, produce(ctx, m.node(), "b"))
		f.until(time.Minute, "it is removed", func() bool { return m.node().Readiness().Code == stele.Removed })
	})
}

func TestAReplacedNodeLosesItsVote(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, configure: slowTicks}, func(f *fleet) {
		f.create("orders")
		old := f.all()
		f.terminate(old[0])
		virtual.Sleep(2 * time.Minute)
		require.Equal(f, []int{3}, f.votes(), "never two voters")

		f.waitInSync(f.launch(1)...)
		virtual.Sleep(16 * time.Minute) // RebuildAfter
		f.terminate(old[1])
		require.NoError(f, produce(f.within(time.Minute), f.first(), "a"))
		f.waitInSync(f.launch(1)...)

		// The new node may be in sync before the old one is missed.
		var down []stele.Problem
		f.until(time.Minute, "both old nodes are reported", func() bool {
			problems, err := f.first().Problems(f.Context())
			require.NoError(f, err)
			down = slices.DeleteFunc(problems, func(p stele.Problem) bool { return p.Code != "node_down" })
			return len(down) == 2
		})

		for _, p := range down {
			require.Contains(f, p.Advice, "`stele decommission -name "+p.Subject.Node+" -force`")
			d, err := f.first().Decommission(f.within(time.Minute), p.Subject.Node, stele.DecommissionOptions{Force: true})
			require.NoError(f, err)
			require.NoError(f, d.Wait(f.within(5*time.Minute)))
		}
		require.NoError(f, f.checkCopies())
	})
}

func TestVotesReturnToAZoneAfterItsOutage(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 9, zones: threeZones, configure: slowTicks}, func(f *fleet) {
		for _, zone := range threeZones[:2] {
			f.awaitVotes(1, 2, 2)
			f.crash(f.in(zone)...)
			f.awaitVotes(2, 3)
			f.start(f.in(zone)...)
			f.waitInSync(f.in(zone)...)
		}
	})
}

func TestDisposableNodesSkipFourVotersInThreeZones(t *testing.T) {
	longtest.Skip(t)
	run(t, options{size: 3, zones: threeZones, disposable: true, configure: slowTicks}, func(f *fleet) {
		f.waitInSync(f.launch(1)...)
		virtual.Sleep(time.Minute)
		fifth := f.launch(1)

		// The fourth ends its probation a minute before the fifth.
		require.False(f, virtual.Until(30*time.Minute, 100*time.Millisecond, func() bool { return f.votes()[2] > 1 }))
		f.awaitVotes(1, 2, 2)
		f.retire(fifth...)
		f.awaitVotes(1, 1, 1)
	})
}

func TestThreeStayIfAllAreStopped(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 6, disposable: true}, func(f *fleet) {
		f.create("orders")
		all := f.all()
		for i, err := range f.stop(time.Minute, all...) {
			if err == nil {
				f.terminate(all[i])
				continue
			}
			require.ErrorContains(f, err, "add a node")
			f.start(all[i])
		}

		require.Len(f, f.all(), 3)
		f.waitInSync(f.all()...)
		require.NoError(f, f.checkCopies())
	})
}

func TestARestartCancelsOnlyTheNodesOwnDeparture(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 4, disposable: true}, func(f *fleet) {
		f.create("orders")
		m := f.all()[3]
		id := f.member(m).Node
		interrupt := func() error {
			// Without a load balancer to warn, a node that has become empty would leave within the second.
			require.HTTPSuccess(f, m.node().ReadyHandler().ServeHTTP, "GET", "/ready", nil)

			err := f.stop(time.Second, m)[0]
			require.Equal(f, stele.Drains, f.member(m).Liveness.Departure)
			return err
		}

		require.ErrorIs(f, interrupt(), stele.ErrOutcomeUnknown)
		f.start(m)
		virtual.Sleep(30 * time.Second)
		require.Equal(f, id, f.member(m).Node)
		require.Equal(f, stele.Stays, f.member(m).Liveness.Departure)

		_ = interrupt() // nil if the first attempt has left it empty
		d, err := f.first().Decommission(f.within(time.Minute), m.name, stele.DecommissionOptions{})
		require.NoError(f, err)
		f.start(m)
		require.NoError(f, d.Wait(f.within(time.Minute)))
	})
}

func TestADeadDisposableNodeIsRebuiltAndRemoved(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 3, disposable: true, configure: slowTicks}, func(f *fleet) {
		f.create("orders")
		m := f.all()[0]
		died := time.Now()
		f.terminate(m)

		f.waitInSync(f.launch(1)...)
		require.Less(f, time.Since(died), 2*time.Minute)
		require.NoError(f, f.checkCopies())
		require.Equal(f, stele.SeatLearner, f.member(m).Seat)

		f.until(10*time.Minute, "it is removed", func() bool { return len(f.first().Members()) == 3 })
	})
}

func TestADeadNodeWithTheLastCopyStays(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 4, disposable: true, configure: slowTicks}, func(f *fleet) {
		on := feature.On(f, f.first())
		on.Create("single", stele.TopicConfig{Partitions: 4, Replicas: 1})
		for p := range uint32(4) {
			on.Write("single", p, record("a"))
		}

		m := f.all()[3]
		f.crash(m)
		virtual.Sleep(12 * time.Minute)
		require.Equal(f, stele.Stays, f.member(m).Liveness.Departure)

		f.start(m)
		require.Len(f, feature.On(f, f.first()).Read("single"), 4)
	})
}

func TestAMemberThatIsStillStartingReportsNoHandOver(t *testing.T) {
	run(t, options{size: 3, disposable: true}, func(f *fleet) {
		m := f.all()[0]
		f.crash(m)
		f.split(m)
		f.start(m)
		require.ErrorIs(f, f.stop(time.Second, m)[0], stele.ErrOutcomeUnknown)
	})
}
