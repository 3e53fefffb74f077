package archive

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// rarely leaves all points to the test and to the stops.
var rarely = Config{Every: time.Hour}

const mayLack = "may lack"

// stop closes node i, and returns how long that took.
func (s *site) stop(i int) (time.Duration, error) {
	began := time.Now()
	err := s.Node(i).Close(s.Ctx)
	s.Kill(i)
	return time.Since(began), err
}

// slowly delays each request to the store.
func slowly(delay time.Duration) bucket.Fault {
	return func(_ context.Context, _ bucket.Request, effect func() error) error {
		time.Sleep(delay)
		return effect()
	}
}

func TestACleanStopOfOneNodeWritesALastPoint(t *testing.T) {
	for name, stop := range map[string]func(*site) error{
		"Shutdown": func(s *site) error { return s.Current().Shutdown(s.Ctx) },
		"Close":    func(s *site) error { return s.Current().Close(s.Ctx) },
		"Close after a signal": func(s *site) error {
			ctx, cancel := context.WithCancel(s.Ctx)
			cancel()
			_ = s.Current().Close(ctx) // it does not wait for the end
			return s.Current().Close(s.Ctx)
		},
		"the archiver first": func(s *site) error {
			s.archivers[0].Close()
			return s.Current().Close(s.Ctx)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, rarely, func(s *site) {
				s.put("written")
				s.OK(s.Current().Accept(s.Ctx, "t", feature.Words("accepted")...))

				began := time.Now()
				require.NoError(s, stop(s))
				require.Less(s, time.Since(began), time.Second)
				require.Equal(s, "written accepted", s.scanned(Query{}, "t"))
			})
		})
	}
}

func TestAStopThatCannotArchiveAWriteSaysSo(t *testing.T) {
	hangs := func(ctx context.Context, _ bucket.Request, _ func() error) error {
		<-ctx.Done()
		return ctx.Err()
	}

	for name, before := range map[string]func(*site){
		"the store is down":      func(s *site) { s.store.SetFault(bucket.Down) },
		"the store hangs":        func(s *site) { s.store.SetFault(hangs) },
		"the archiver is closed": func(s *site) { s.archivers[0].Close() },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, rarely, func(s *site) {
				before(s)
				s.put("written")

				took, err := s.stop(0)
				require.ErrorContains(s, err, mayLack)
				require.Equal(s, stele.OutcomeUnknown, stele.OutcomeOf(err))
				require.Less(s, took, 5*time.Second, "two points of two seconds each")
			})
		})
	}
}

func TestAStopAfterDisableNeedsNoPoint(t *testing.T) {
	run(t, 1, rarely, func(s *site) {
		s.archivers[0].Close()
		require.NoError(s, Disable(s.Ctx, s.Current()))
		s.put("written")

		took, err := s.stop(0)
		require.NoError(s, err)
		require.Less(s, took, 100*time.Millisecond)
	})
}

func TestMembersThatStopTogetherOrInTurnWriteALastPoint(t *testing.T) {
	for _, apart := range []time.Duration{0, 10 * time.Second} {
		t.Run(apart.String(), func(t *testing.T) {
			longtest.SkipSlow(t)
			run(t, 3, rarely, func(s *site) {
				s.Use(s.Node(2))
				s.put("first")

				var stopping sync.WaitGroup
				for i := range 3 {
					node := s.Node(i)
					stopping.Go(func() { assert.NoError(t, node.Close(s.Ctx), "node %d", i) })
					time.Sleep(apart)
					if i == 0 && apart > 0 {
						s.put("second")
					}
				}
				stopping.Wait()

				want := "first"
				if apart > 0 {
					want += " second"
				}
				require.Equal(s, want, s.scanned(Query{}, "t"))
			})
		})
	}
}

func TestMembersThatStopJustAfterTheWriterStillWriteALastPoint(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, rarely, func(s *site) {
		writer := s.writer()
		s.Use(s.Node((writer + 1) % 3))
		_, err := s.stop(writer)
		require.NoError(s, err)
		s.put("after the writer")

		var stopping sync.WaitGroup
		for i := 1; i < 3; i++ {
			node := s.Node((writer + i) % 3)
			stopping.Go(func() { assert.NoError(t, node.Close(s.Ctx)) })
		}
		stopping.Wait()
		require.Equal(s, "after the writer", s.scanned(Query{}, "t"))
	})
}

// The second point of a stop fails if the writer leaves meanwhile.
func TestAStopAfterWhichNothingIsUnarchivedDoesNotFail(t *testing.T) {
	longtest.SkipSlow(t)
	for late := range 3 {
		virtual.Test(t, func(t *testing.T) {
			// The delays let the writer finish its own point first.
			network := transport.NewNetwork(1, nil)
			network.SetFaults(transport.Faults{MinLatency: 200 * time.Microsecond, MaxLatency: time.Millisecond})
			f := feature.On(t, nil)
			f.Cluster = topictest.StartOn(t, 3, func(name, _ string) transport.Transport { return network.Transport(name + ":1") },
				func(cfg *stele.Config) { cfg.Tick = 0 })

			s := newSite(f, new(bucket.Memory), Config{})
			s.store.SetFault(slowly(30 * time.Millisecond))
			s.Create("t", stele.TopicConfig{})
			for i := range 3 {
				s.archive(i, s.Node(i))
			}
			s.put("written")
			time.Sleep(12 * time.Second)

			var stopping sync.WaitGroup
			for i := range 3 {
				node := s.Node(i)
				stopping.Go(func() {
					if i == late {
						time.Sleep(5 * time.Second)
					}
					assert.NoError(t, node.Close(s.Ctx), "node %d, with node %d last", i, late)
				})
			}
			stopping.Wait()
		})
	}
}

func TestTheRenewalsOfALeaseFailNoStop(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, rarely, func(s *site) {
		leases, err := lease.Open(s.Ctx, s.Node(2), "locks", lease.Config{})
		require.NoError(s, err)
		s.OK(leases.Acquire(s.Ctx, "leader", lease.Options{TTL: 2 * time.Second}))

		// A point outlasts the interval of the renewals.
		s.store.SetFault(slowly(300 * time.Millisecond))

		for i := range 3 {
			assert.NoError(t, s.Node(i).Close(s.Ctx), "node %d", i)
			time.Sleep(5 * time.Second)
		}
	})
}

// startWriter writes through the current node until the returned function is called, or a write fails. That
// function returns the acknowledged values, and the time of the slowest write.
func (s *site) startWriter() (stop func() ([]string, time.Duration)) {
	producer, err := s.Current().NewProducer(stele.ProducerConfig{})
	require.NoError(s, err)

	ctx, cancel := context.WithCancel(s.Ctx)
	var values []string
	var slowest time.Duration
	var writing sync.WaitGroup
	writing.Go(func() {
		for ctx.Err() == nil {
			value := feature.Count(len(values), 1)
			began := time.Now()
			_, err := producer.Produce(ctx, "t", feature.Words(value)...)
			slowest = max(slowest, time.Since(began))
			if err != nil {
				return
			}

			values = append(values, value)
			time.Sleep(40 * time.Millisecond)
		}
	})

	return func() ([]string, time.Duration) {
		cancel()
		writing.Wait()
		return values, slowest
	}
}

func TestAStopThatLeavesAMajorityPausesNoWriter(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, rarely, func(s *site) {
		writer := s.writer()
		s.Use(s.Node((writer + 1) % 3))
		s.store.SetFault(bucket.Down)
		stopWriter := s.startWriter()

		took, err := s.stop(writer)
		require.NoError(s, err, "later points will have the writes")
		require.Less(s, took, 3*time.Second, "one point of two seconds")

		time.Sleep(time.Second)
		values, slowest := stopWriter()
		require.NotEmpty(s, values)
		require.Less(s, slowest, 200*time.Millisecond)
	})
}

// runWithObservers is like run, with observers after the voters, and a store so slow that writes follow the cut of a
// point.
func runWithObservers(t *testing.T, voters, observers int, test func(*site)) {
	observer := false
	run(t, voters, rarely, func(s *site) {
		observer = true
		for range observers {
			i := s.Add()
			s.archive(i, s.Node(i))
		}
		s.sync()
		s.store.SetFault(slowly(100 * time.Millisecond))
		defer time.Sleep(time.Second) // for the slow requests, which ignore their contexts
		defer s.store.SetFault(slowly(0))

		test(s)
	}, func(cfg *stele.Config) { cfg.Observer = observer })
}

func TestAStopOfObserversPausesNoWriter(t *testing.T) {
	for name, c := range map[string]struct{ voters, stopped, observers int }{
		"one of each":            {voters: 1, observers: 1},
		"three of each":          {voters: 3, observers: 3},
		"beside a stopped voter": {voters: 3, stopped: 1, observers: 1},
	} {
		t.Run(name, func(t *testing.T) {
			longtest.SkipSlow(t)
			runWithObservers(t, c.voters, c.observers, func(s *site) {
				for i := range c.stopped {
					_, err := s.stop(c.voters - 1 - i)
					require.NoError(s, err)
					time.Sleep(5 * time.Second)
				}

				stopWriter := s.startWriter()
				var stopping sync.WaitGroup
				for i := range c.observers {
					node := s.Node(c.voters + i)
					stopping.Go(func() { assert.NoError(s, node.Close(s.Ctx)) })
				}
				stopping.Wait()

				time.Sleep(time.Second)
				values, slowest := stopWriter()
				require.NotEmpty(s, values)
				require.Less(s, slowest, 100*time.Millisecond, "a point takes longer")
			})
		})
	}
}

func TestObserversDoNotMakeUpForAVoterThatStops(t *testing.T) {
	longtest.SkipSlow(t)
	runWithObservers(t, 2, 1, func(s *site) {
		stopWriter := s.startWriter()
		time.Sleep(time.Second)
		_, err := s.stop(1)
		require.NoError(s, err)

		values, _ := stopWriter()
		s.requireArchived(values)
	})
}

// requireArchived checks that the last point has each of the values.
func (s *site) requireArchived(values []string) {
	s.Helper()
	require.NotEmpty(s, values)
	require.Subset(s, strings.Fields(s.scanned(Query{}, "t")), values)
}

func TestARollingDeployOfTwoNodesLeavesNoWriteUnarchived(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 2, rarely, func(s *site) {
		s.store.SetFault(slowly(100 * time.Millisecond)) // so that writes follow the cut of a point

		// Each node stops once as the leader of "t", and once as its follower.
		for round := range 4 {
			leaves := round % 2
			s.Use(s.Node(1 - leaves))
			leader := s.Node(round / 2).Name()
			require.NoError(s, s.Current().TransferLeadership(s.Ctx, stele.TopicPartition{Topic: "t"}, leader))

			before := len(s.Read("t"))
			stopWriter := s.startWriter()
			time.Sleep(time.Second)
			_, err := s.stop(leaves)
			require.NoError(s, err, "round %d", round)

			time.Sleep(time.Second)
			require.False(s, s.archivers[1-leaves].engine.local.Frozen.Load(), "the node that stays has not thawed")

			values, _ := stopWriter()
			require.NotEmpty(s, values)
			require.Equal(s, values, strings.Fields(s.scanned(Query{}, "t"))[before:], "round %d", round)

			s.Restart(leaves)
			s.WaitReady()
			s.archive(leaves, s.Node(leaves))
			s.put("resumed")
		}

		s.store.SetFault(slowly(0))
		time.Sleep(time.Second) // for the slow requests, which ignore their contexts
	})
}

func TestAStopOfOneOfTwoNodesPausesNoWriterForAStoreThatIsDown(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 2, rarely, func(s *site) {
		s.Use(s.Node(1))
		s.store.SetFault(bucket.Down)
		stopWriter := s.startWriter()

		took, err := s.stop(0)
		require.ErrorContains(s, err, mayLack)

		values, _ := stopWriter()
		require.Greater(s, len(values), int(took/(50*time.Millisecond)), "it writes every 40 ms")
	})
}

func TestAStopThatEndsTheMajorityBesideAWriterArchivesEveryWrite(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, rarely, func(s *site) {
		s.Use(s.Node(2))
		_, err := s.stop(0)
		require.NoError(s, err)
		time.Sleep(5 * time.Second)

		s.store.SetFault(slowly(100 * time.Millisecond)) // so that writes follow the cut of a point
		stopWriter := s.startWriter()
		time.Sleep(100 * time.Millisecond)
		_, err = s.stop(1)
		require.NoError(s, err)

		values, _ := stopWriter()
		s.requireArchived(values)
		_, err = s.stop(2)
		require.NoError(s, err)
	})
}

func TestTheLastPointFollowsTheWaitForABusyMember(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, rarely, func(s *site) {
		s.Use(s.Node(2))
		s.put("order")
		consumer, err := s.Current().NewConsumer(s.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(s, err)
		records, err := consumer.Poll(s.Ctx)
		require.NoError(s, err)

		_, err = s.stop(0)
		require.NoError(s, err)
		time.Sleep(5 * time.Second)

		var handling sync.WaitGroup
		defer handling.Wait()
		second := s.Node(1)
		handling.Go(func() { assert.NoError(s, second.Close(s.Ctx)) })

		// Without the wait, the second node would be gone by now.
		time.Sleep(2 * time.Second)
		s.put("shipment")
		require.NoError(s, consumer.CommitRecords(s.Within(time.Second), records...))
		handling.Wait()

		_, err = s.stop(2)
		require.NoError(s, err)
		require.Equal(s, "order shipment", s.scanned(Query{}, "t"))
	})
}
