//go:build integration

package daemon

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/kv"
)

const (
	stopFlags   = "-archive stops://"
	stopTimeout = 10 * time.Second
	mayLack     = "the archive may lack the last writes"
	stopLacks   = "the archive may lack its last writes"
	// writeEvery is the pause between a client's writes. It is far shorter than a point.
	writeEvery = 40 * time.Millisecond
)

// A stoppable is a deployment with a slow store, whose nodes stop as they do on a signal.
type stoppable struct {
	*deployment
	store    *bucket.Memory
	delay    time.Duration  // Flags.StopDelay
	timeout  time.Duration  // Flags.StopTimeout
	work     map[int]func() // what a node's program does once it is told to stop
	warnings *observer.ObservedLogs
	log      *zap.Logger

	mayLose    bool         // a stop may fail because the archive lacks writes
	unarchived atomic.Int32 // how many have
}

func slowStore(ctx context.Context, _ bucket.Request, do func() error) error {
	if err := clock.Sleep(ctx, 50*time.Millisecond, nil); err != nil {
		return err
	}
	return do()
}

func startStoppable(t *testing.T, nodes int, fleet bool) *stoppable {
	s := &stoppable{deployment: newDeployment(t, "shop", nodes, 0), store: newStore("stops")}
	core, warnings := observer.New(zap.WarnLevel)
	s.log = zap.New(core)
	s.warnings = warnings
	s.fleet = fleet
	s.timeout = stopTimeout
	s.work = map[int]func(){}

	s.store.SetFault(slowStore)
	require.Nil(t, s.start(stopFlags))
	for _, d := range s.daemons {
		d.flags.StopTimeout = stopTimeout
	}

	s.save("first")
	return s
}

// terminate stops a node as a signal does, and returns how long that took after the waits that the flags ask for.
func (s *stoppable) terminate(i int) time.Duration {
	d := s.daemons[i]
	d.Log = s.log
	d.server = new(http.Server)
	d.stopKafka = func() {}
	d.flags.StopTimeout = s.timeout
	d.flags.StopDelay = s.delay
	d.flags.Config.Disposable = s.fleet
	if s.fleet {
		d.flags.StopWait = 3 * time.Second
	}

	var err error
	if d.admin, err = admin.New(d.Node, admin.Config{Insecure: true}); err != nil {
		s.Error(err)
	}

	d.WaitToStop(s.Ctx, nil)
	if work := s.work[i]; work != nil {
		work()
	}
	_ = d.handOver(nil) // no node is left to take the data
	began := time.Now()
	if err := d.close(nil); err != nil && s.mayLose && strings.Contains(err.Error(), stopLacks) {
		s.unarchived.Add(1)
	} else if err != nil {
		s.Error(err)
	}
	return time.Since(began)
}

// terminateAll signals one node after the other, and returns the longest result of terminate.
func (s *stoppable) terminateAll(apart time.Duration) (longest time.Duration) {
	took := make(chan time.Duration)
	for i := range s.daemons {
		time.AfterFunc(time.Duration(i)*apart, func() { took <- s.terminate(i) })
	}
	for range s.daemons {
		longest = max(longest, <-took)
	}
	return longest
}

// restart starts a node that has stopped, and waits until it is in sync.
func (s *stoppable) restart(i int) {
	s.sim.Kill(i)
	s.sim.Start(i)
	flags, err := parseArchive(stopFlags)
	require.NoError(s, err)

	s.daemons[i] = &Daemon{Node: s.sim.Node(i), Log: s.log, flags: flags}
	require.NoError(s, s.daemons[i].Prepare(s.Ctx, nil))
	require.NoError(s, s.sim.Node(i).WaitInSync(s.Ctx))
}

// A load is a client that writes in several ways. Its fields may be read after stop.
type load struct {
	stop    func()
	records []string // that were acknowledged
	keys    []string
	jobs    int
	slowest time.Duration // of all calls
}

// startLoad starts a client that appends to "t", puts keys into the store "s", and finishes the jobs of "jobs".
func (s *stoppable) startLoad() *load {
	client := s.connect()
	producer, err := client.NewProducer(stele.ProducerConfig{})
	require.NoError(s, err)
	store, err := kv.Open(s.Ctx, client, "s", kv.Config{})
	require.NoError(s, err)

	s.Create("jobs", stele.TopicConfig{})
	queue, err := client.CreateQueue(s.Ctx, "jobs", "q", stele.QueueConfig{})
	require.NoError(s, err)
	s.Write("jobs", 0, make([]stele.Record, manyJobs)...)

	l := new(load)
	ctx, cancel := context.WithCancel(s.Ctx)
	var writers sync.WaitGroup
	var mu sync.Mutex
	repeat := func(write func(word string) error, acknowledged func(word string)) {
		writers.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				word := fmt.Sprint("w", i)
				began := time.Now()
				err := write(word)

				mu.Lock()
				if err == nil {
					acknowledged(word)
				}
				l.slowest = max(l.slowest, time.Since(began))
				mu.Unlock()
				time.Sleep(writeEvery)
			}
		})
	}

	repeat(func(word string) error {
		_, err := producer.Produce(ctx, "t", stele.Record{Value: []byte(word)})
		return err
	}, func(word string) { l.records = append(l.records, word) })

	repeat(func(word string) error {
		_, err := store.Put(ctx, word, nil)
		return err
	}, func(word string) { l.keys = append(l.keys, word) })

	repeat(func(string) error {
		jobs, err := queue.Receive(ctx, 1)
		if err != nil {
			return err
		}
		return queue.Ack(ctx, jobs...)
	}, func(string) { l.jobs++ })

	l.stop = sync.OnceFunc(func() {
		cancel()
		writers.Wait()
		client.Abort()
	})
	s.Cleanup(l.stop)
	time.Sleep(time.Second)
	return l
}

// manyJobs outlasts a load.
const manyJobs = 2000

// restore replaces the cluster with one that has the store's last point.
func (s *stoppable) restore() *deployment {
	s.kill()
	s.store.SetFault(func(_ context.Context, _ bucket.Request, do func() error) error { return do() })
	return deploy(s.sim.T, stopFlags+" -restore-archive latest -restore-replicas 1")
}

// requireArchived restores the store's last point, and checks that it has what the load's client was promised.
func (s *stoppable) requireArchived(l *load) {
	l.stop()
	restored := s.restore()

	require.NotEmpty(s, l.records)
	require.Empty(s, missing(l.records, strings.Fields(restored.text())), "of %d records", len(l.records))

	store, err := kv.Open(restored.Ctx, restored.Current(), "s", kv.Config{})
	require.NoError(s, err)
	_, err = store.Get(restored.Ctx, l.keys[len(l.keys)-1])
	require.NoError(s, err, "the last key")

	queue, err := restored.Current().OpenQueue(restored.Ctx, "jobs", "q")
	require.NoError(s, err)
	stats, err := queue.Status(restored.Ctx)
	require.NoError(s, err)
	require.Positive(s, l.jobs)
	require.LessOrEqual(s, int(stats.Depth), manyJobs-l.jobs, "unfinished jobs")
}

func missing(want, got []string) (lost []string) {
	has := map[string]bool{}
	for _, word := range got {
		has[word] = true
	}
	for _, word := range want {
		if !has[word] {
			lost = append(lost, word)
		}
	}
	return lost
}

func TestFinalPointHasEveryAcknowledgedWrite(t *testing.T) {
	const ms = time.Millisecond
	for i, tc := range []struct {
		nodes        int
		fleet        bool
		apart, delay time.Duration
	}{
		{nodes: 1},
		{nodes: 3, apart: 30 * ms},
		{nodes: 3, fleet: true, apart: 30 * ms},
		{nodes: 2, apart: 30 * ms},
		{nodes: 3},
		{nodes: 3, apart: 700 * ms},
		{nodes: 3, fleet: true, apart: 700 * ms},
		{nodes: 3, apart: 3 * time.Second, delay: 7 * time.Second},
		{nodes: 5, apart: 100 * ms},
		{nodes: 5, apart: 3 * time.Second, delay: 15 * time.Second}, // the last two outlast the majority
		{nodes: 5, fleet: true, apart: 200 * ms},
	} {
		t.Run(fmt.Sprintf("%+v", tc), func(t *testing.T) {
			longtest.SkipSlow(t)
			if i > 1 {
				longtest.Skip(t)
			}
			virtual.Test(t, func(t *testing.T) {
				s := startStoppable(t, tc.nodes, tc.fleet)
				s.delay = tc.delay
				l := s.startLoad()
				s.terminateAll(tc.apart)
				s.requireArchived(l)

				if tc.apart < time.Second {
					require.Empty(t, s.warnings.All())
				}
			})
		})
	}
}

// A frozen member would refuse the return of a job, whose lease then expires like that of a crash.
func TestStopOfTheClusterUsesUpNoAttempt(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			longtest.SkipSlow(t)
			virtual.Test(t, func(t *testing.T) {
				s := startStoppable(t, nodes, false)
				s.Create("jobs", stele.TopicConfig{})
				q, err := s.sim.Node(0).CreateQueue(s.Ctx, "jobs", "q", stele.QueueConfig{})
				require.NoError(t, err)
				s.Write("jobs", 0, feature.Words("job")...)

				running := make(chan struct{})
				var worker sync.WaitGroup
				worker.Go(func() {
					_ = q.Run(s.Ctx, func(ctx context.Context, _ stele.QueueMessage) error { // it ends with the node
						close(running)
						<-ctx.Done()
						return ctx.Err()
					})
				})
				<-running

				s.terminateAll(0)
				worker.Wait()

				for i := range nodes {
					s.sim.Kill(i)
				}
				for i := range nodes {
					s.sim.Start(i)
				}
				s.Allow(5 * time.Minute) // for a lease to expire

				q, err = s.sim.Node(0).OpenQueue(s.Ctx, "jobs", "q")
				require.NoError(t, err)
				jobs, err := q.Receive(s.Ctx, 1)
				require.NoError(t, err)
				require.Equal(t, 1, jobs[0].Attempt)
			})
		})
	}
}

// Two idle members wait for three whose jobs end within the drain, even if that takes longer than the stop timeout.
// The two have no time for draining themselves, as with `stele node` beside a service.
func TestStopOfTheClusterRefusesNoResultOfAJob(t *testing.T) {
	for _, takes := range []time.Duration{4 * time.Second, 2 * stopTimeout} {
		t.Run(takes.String(), func(t *testing.T) {
			longtest.SkipSlow(t)
			if takes > stopTimeout {
				longtest.Skip(t)
			}
			virtual.Test(t, func(t *testing.T) {
				s := startStoppable(t, 5, false)
				s.Create("jobs", stele.TopicConfig{})
				s.Create("letters", stele.TopicConfig{})
				s.OK(s.Current().CreateQueue(s.Ctx, "jobs", "q", stele.QueueConfig{DeadLetter: "letters", MaxAttempts: 1}))
				s.Write("jobs", 0, feature.Words("a b c")...)

				for i := 2; i < 5; i++ {
					q, err := s.sim.Node(i).OpenQueue(s.Ctx, "jobs", "q")
					require.NoError(t, err)
					jobs, err := q.Receive(s.Ctx, 1)
					require.NoError(t, err)

					s.daemons[i].flags.DrainTime = takes + time.Second
					s.work[i] = func() {
						time.Sleep(takes)
						assert.NoError(t, q.Ack(s.Within(time.Second), jobs...))
					}
				}
				s.terminateAll(0)
				require.Empty(t, s.warnings.All())

				restored := s.restore()
				q, err := restored.Current().OpenQueue(restored.Ctx, "jobs", "q")
				require.NoError(t, err)
				status, err := q.Status(restored.Ctx)
				require.NoError(t, err)
				require.Zero(t, status.Depth)
				require.Empty(t, restored.Read("letters"))
			})
		})
	}
}

func TestFinalPointWaitsForTheLongestDrain(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		s.daemons[2].flags.DrainTime = 20 * time.Second
		s.work[2] = func() { time.Sleep(14 * time.Second) }

		l := s.startLoad()
		s.terminateAll(0)
		s.requireArchived(l)
		require.Empty(t, s.warnings.All())
	})
}

func TestFinalPointWaitsForAMemberThatMissesAPoll(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		s.work[2] = func() {
			time.Sleep(2 * time.Second)
			s.sim.Isolate(2)
			time.Sleep(time.Second)
			s.sim.Rejoin(2)
			time.Sleep(4 * time.Second)
		}

		l := s.startLoad()
		s.terminateAll(0)
		s.requireArchived(l)
		require.Empty(t, s.warnings.All())
	})
}

// One member finishes its work during the pause, so it has never seen the paused one at work.
func TestFinalPointWaitsForAMemberThatPauses(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		l := s.startLoad()
		idle := s.writer()
		busy, paused := (idle+1)%3, (idle+2)%3
		s.work[busy] = func() { time.Sleep(1200 * time.Millisecond) }
		s.work[paused] = func() {
			time.Sleep(time.Second)
			s.sim.Isolate(paused)
			time.Sleep(3500 * time.Millisecond)
			s.sim.Rejoin(paused)
			time.Sleep(4 * time.Second)
		}

		s.terminateAll(0)
		s.requireArchived(l)
		require.Empty(t, s.warnings.All())
	})
}

// A member that is paused holds up the first points, and handles its signal only a moment after it has resumed.
// A stalled store stands in for that pause.
func TestFinalPointWaitsForASignalThatFollowsASlowPoint(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		l := s.startLoad()
		writer := s.writer()
		other, last := (writer+1)%3, (writer+2)%3

		resumes := time.Now().Add(1300 * time.Millisecond)
		s.store.SetFault(func(ctx context.Context, r bucket.Request, do func() error) error {
			time.Sleep(time.Until(resumes))
			return slowStore(ctx, r, do)
		})

		// While this point is stalled, all further requests share the next one.
		awaitPoint := s.daemons[last].Node.Internals().Topics.Internals().Archiving.AwaitPoint
		var stopping sync.WaitGroup
		stopping.Go(func() { assert.NoError(t, awaitPoint(s.Within(5*time.Second))) })
		time.Sleep(300 * time.Millisecond)

		stopping.Go(func() { s.terminate(writer) })
		stopping.Go(func() { s.terminate(other) })

		assert.NoError(t, awaitPoint(s.Within(5*time.Second)))
		time.Sleep(50 * time.Millisecond) // half of the time between polls
		s.terminate(last)
		stopping.Wait()

		s.requireArchived(l)
		require.Empty(t, s.warnings.All())
	})
}

// A member that was gone before the stop is not waited for, whether or not its address refuses connections.
func TestFinalPointDoesNotWaitForAMemberThatIsGone(t *testing.T) {
	for _, vanishes := range []bool{false, true} {
		t.Run(fmt.Sprint("vanishes=", vanishes), func(t *testing.T) {
			longtest.Skip(t)
			virtual.Test(t, func(t *testing.T) {
				s := startStoppable(t, 3, false)
				writer := s.writer()
				other, gone := (writer+1)%3, (writer+2)%3
				if vanishes {
					s.sim.Isolate(gone)
				}
				s.sim.Kill(gone)
				time.Sleep(15 * time.Second)

				member := s.daemons[writer].Node.Internals().Topics.Internals().Archiving
				var stopping sync.WaitGroup
				stopping.Go(func() { s.terminate(writer) })
				stopping.Go(func() { s.terminate(other) })

				time.Sleep(3 * time.Second) // a paused member is awaited for four seconds
				assert.True(t, member.Frozen.Load())
				stopping.Wait()
				require.Empty(t, s.warnings.All())
			})
		})
	}
}

// writer returns the node that writes the archive.
func (s *stoppable) writer() int {
	return slices.IndexFunc(s.daemons, func(d *Daemon) bool {
		archiving := d.Node.Internals().Topics.Internals().Archiving
		state, err := archiving.State()
		return err == nil && state.Writer == archiving.Env.Node
	})
}

// The idle member gives the dead one up first, and must not write the final point while the other still waits.
func TestFinalPointFollowsTheDeathOfAMemberThatWorked(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		l := s.startLoad()
		idle := s.writer()
		busy, dying := (idle+1)%3, (idle+2)%3
		s.work[busy] = func() { time.Sleep(4 * time.Second) }
		s.daemons[dying].announceStop()

		var stopping sync.WaitGroup
		stopping.Go(func() { s.terminate(idle) })
		stopping.Go(func() { s.terminate(busy) })
		time.Sleep(time.Second)
		s.sim.Isolate(dying) // so that its address does not refuse connections
		s.sim.Kill(dying)
		stopping.Wait()

		s.requireArchived(l)
		require.Empty(t, s.warnings.All())
	})
}

// One member waits for the work of the others, which wait until the cluster can spare them.
func TestMembersWithAndWithoutStopWaitStopTogether(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		s.daemons[1].flags.StopWait = time.Minute
		s.daemons[2].flags.StopWait = time.Minute

		began := time.Now()
		s.terminateAll(0)
		require.Less(t, time.Since(began), stopTimeout)
		require.Empty(t, s.warnings.All())
	})
}

// The first point of an idle member fails, but a majority runs and can write the final one.
func TestFinalPointFollowsAFailedPointBesideAnAbsentMember(t *testing.T) {
	for name, fail := range map[string]func(s *stoppable, member int){
		"the store is away for a moment": func(s *stoppable, member int) {
			s.sim.Kill(member)
			time.Sleep(6 * time.Second)
			s.store.SetFault(bucket.Down)
			time.AfterFunc(2300*time.Millisecond, func() { s.store.SetFault(slowStore) })
		},
		"the member has just been cut off": func(s *stoppable, member int) { s.sim.Isolate(member) },
	} {
		t.Run(name, func(t *testing.T) {
			longtest.Skip(t)
			virtual.Test(t, func(t *testing.T) {
				s := startStoppable(t, 3, false)
				l := s.startLoad()
				absent := s.sim.MetadataLeader()
				idle, busy := (absent+1)%3, (absent+2)%3
				s.work[busy] = func() { time.Sleep(7 * time.Second) }
				s.daemons[busy].flags.DrainTime = 10 * time.Second
				fail(s, absent)

				var stopping sync.WaitGroup
				stopping.Go(func() { s.terminate(idle) })
				s.terminate(busy)
				stopping.Wait()

				s.requireArchived(l)
				require.Empty(t, s.warnings.All())
			})
		})
	}
}

func TestMemberThatNeverFinishesDoesNotHoldUpTheStop(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		s.daemons[0].announceStop()
		s.daemons[1].announceStop()

		require.InDelta(t, stopTimeout, s.terminate(2), float64(time.Second), "the others have only their stop timeout")
		require.Equal(t, 1, s.warnings.FilterMessageSnippet(mayLack).Len())
	})
}

func TestMemberThatHangsInCloseDelaysNoRestartedMember(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		var stopping sync.WaitGroup
		for _, d := range s.daemons {
			stopping.Go(func() { d.stopArchive(s.Ctx, stopTimeout/5) })
		}
		stopping.Wait()

		// Only the journal stalls: Pebble syncs under a mutex, which would stop virtual time.
		resume := time.Now().Add(30 * time.Second)
		s.sim.Member(0).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				time.Sleep(time.Until(resume))
			}
			return nil
		})

		hung := s.sim.Node(0)
		stopping.Go(func() { _ = hung.Close(s.Ctx) })
		defer stopping.Wait()
		for i := 1; i < 3; i++ {
			s.sim.Close(i)
		}
		for i := 1; i < 3; i++ {
			s.sim.Start(i)
		}

		restarted := time.Now()
		s.Use(s.sim.Node(1))
		s.Write("t", 0, feature.Words("second")...)
		require.Less(t, time.Since(restarted), 15*time.Second, "only elections, whose votes may split, may delay the write")
	})
}

func TestTwoOfFiveThatStopWithoutTheStoreDelayNoWrite(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 5, false)
		s.timeout = time.Minute
		l := s.startLoad()

		// The two take a partition offline that the load does not use.
		var pair []int
		for _, replica := range s.Create("other", stele.TopicConfig{Partitions: 5}).Partitions[0].Replicas[:2] {
			for i := range 5 {
				if s.sim.Node(i).Internals().Status().Node == replica.Node {
					pair = append(pair, i)
				}
			}
		}
		require.Len(t, pair, 2)
		s.store.SetFault(bucket.Down)

		var stopping sync.WaitGroup
		for _, i := range pair {
			stopping.Go(func() { s.daemons[i].stopArchive(s.Ctx, s.timeout/5) })
		}
		stopping.Wait()

		time.Sleep(3 * time.Second)
		l.stop()
		require.Less(t, l.slowest, 200*time.Millisecond)
	})
}

// The second stop costs the majority, but the third member has not been told to stop. Its consumer keeps it busy.
func TestMembersThatStopInTurnArchiveEveryWrite(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		consumer, err := s.sim.Node(0).NewConsumer(s.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(t, err)
		s.OK(consumer.Poll(s.Ctx))

		s.terminate(2)
		time.Sleep(8 * time.Second)
		l := s.startLoad()

		require.Greater(t, s.terminate(1), 3*time.Second, "it has not waited for the consumer")
		require.Empty(t, s.warnings.All())

		require.Less(t, s.terminate(0), stopTimeout/2, "it has tried a second point")
		s.requireArchived(l)
	})
}

func TestRollingRestartOfTwoMembersArchivesEveryWrite(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 2, false)
		l := s.startLoad()
		for i := range 2 {
			s.terminate(i)
			s.restart(i)
			time.Sleep(3 * time.Second)
		}
		s.terminate(0)

		require.Empty(t, s.warnings.All())
		l.stop()
		require.Less(t, l.slowest, 3*time.Second, "a member has stayed frozen")
		s.requireArchived(l)
	})
}

func TestRequestToFreezeDelaysNoWriteWhileNoMemberCloses(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 1, false)
		for range 2 {
			s.OK(s.Current().Internals().Topics.Internals().Archiving.Serve(s.Ctx, []byte{1, 8, 0}))

			began := time.Now()
			s.Write("t", 0, feature.Words("second")...)
			require.Less(t, time.Since(began), 200*time.Millisecond)

			s.daemons[0].announceStop() // it may still have jobs
		}
	})
}

func TestRollingRestartDelaysNoWrite(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		l := s.startLoad()
		for i := range 3 {
			s.terminate(i)
			s.restart(i)
		}

		l.stop()
		require.Less(t, l.slowest, 200*time.Millisecond, "a point takes longer")
	})
}

// A member that has written its last point does not close. The other gives up on it, and the stop then says so.
func TestWritesResumeBesideAMemberThatHangsBeforeItsClose(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 2, false)
		require.NoError(t, s.Current().TransferLeadership(s.Ctx, stele.TopicPartition{Topic: "t"}, s.Current().Name()))
		s.daemons[1].stopArchive(s.Ctx, stopTimeout/5)
		s.store.SetFault(bucket.Down)

		began := time.Now()
		time.Sleep(5 * time.Second) // or the producer would give up first
		s.Write("t", 0, feature.Words("second")...)
		require.InDelta(t, 10*time.Second, time.Since(began), float64(2*time.Second))

		time.Sleep(time.Second) // for the follower to learn of the commit
		require.ErrorContains(t, s.sim.Node(1).Close(s.Ctx), stopLacks)
		s.sim.Close(1)
	})
}

func TestWritesResumeWhenTheMajorityReturns(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		s.daemons[0].announceStop()
		s.terminate(1)
		s.terminate(2)
		time.Sleep(time.Minute)
		s.restart(1)

		// Node 0 is still stopping.
		require.NoError(t, s.Current().TransferLeadership(s.Ctx, stele.TopicPartition{Topic: "t"}, s.Current().Name()))
		s.Allow(20 * time.Second)
		s.Write("t", 0, feature.Words("second")...)
	})
}

func TestStopEndsWithoutTheStore(t *testing.T) {
	longtest.Skip(t)
	hangs := func(ctx context.Context, _ bucket.Request, _ func() error) error {
		<-ctx.Done()
		return ctx.Err()
	}
	for name, fault := range map[string]bucket.Fault{"down": bucket.Down, "hangs": hangs} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				s := startStoppable(t, 3, false)
				l := s.startLoad()
				s.store.SetFault(fault)
				s.mayLose = true

				took := s.terminateAll(100 * time.Millisecond)
				l.stop()
				t.Log("the stop took", took)
				require.Less(t, took, stopTimeout)
				require.Equal(t, 3, s.warnings.FilterMessageSnippet(mayLack).Len())
				require.EqualValues(t, 3, s.unarchived.Load())
			})
		})
	}
}

// Such records are only on the disk of the node that accepted them, so the operator must keep that disk.
func TestStopWarnsOfAcceptedRecordsThatItCannotDeliver(t *testing.T) {
	longtest.Skip(t)
	fillOthers := func(s *stoppable) {
		s.sim.Fill(1, 4<<20)
		s.sim.Fill(2, 4<<20)
		time.Sleep(10 * time.Second)
	}

	for name, test := range map[string]struct {
		before   func(*stoppable)
		warnings int
		fails    bool
	}{
		"delivered":     {before: func(*stoppable) {}},
		"not delivered": {before: fillOthers, warnings: 1, fails: true},
		"delivered after the flush": {fails: true, before: func(s *stoppable) {
			fillOthers(s)
			s.work[1] = func() {
				time.Sleep(2 * time.Second)
				s.sim.Fill(1, 1<<30)
				time.Sleep(8 * time.Second)
			}
		}},
		"before the node is ready": {warnings: 1, fails: true, before: func(s *stoppable) {
			fillOthers(s)
			s.daemons[0].archiver.Swap(nil).Close()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				s := startStoppable(t, 3, false)
				test.before(s)
				_, err := s.sim.Node(0).Accept(s.Ctx, "t", stele.Record{Value: []byte("second")})
				require.NoError(t, err)

				s.mayLose = true
				s.terminateAll(0)
				require.Equal(t, test.fails, s.unarchived.Load() > 0)
				require.Equal(t, test.warnings, s.warnings.FilterMessageSnippet("accepted records").Len())
			})
		})
	}
}

// The member that stays misses every other poll.
func TestMemberThatKeepsStallingDoesNotHoldUpTheStop(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		s := startStoppable(t, 3, false)
		writer := s.writer()
		stalling := (writer + 1) % 3
		s.mayLose = true // the stalls can outlast a point

		var running sync.WaitGroup
		defer running.Wait()
		running.Go(func() {
			for range 60 {
				s.sim.Isolate(stalling)
				time.Sleep(600 * time.Millisecond) // a poll's timeout, and the pause before the next
				s.sim.Rejoin(stalling)
				time.Sleep(100 * time.Millisecond)
			}
		})

		running.Go(func() { assert.Less(t, s.terminate((writer+2)%3), stopTimeout) })
		require.Less(t, s.terminate(writer), stopTimeout)
	})
}
