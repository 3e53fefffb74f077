package txn_test

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// commit writes one word to each topic in a transaction, and returns how long that took.
func (f *fixture) commit(ctx context.Context, t *stele.Transactor, word string, topics ...string) (*stele.Tx, time.Duration) {
	tx := t.Begin()
	for _, name := range topics {
		f.NoError(tx.Produce(f.Ctx, name, feature.Words(word)...))
	}

	began := time.Now()
	f.NoError(tx.Commit(ctx))
	return tx, time.Since(began)
}

func (f *fixture) returnedEarly() uint64 {
	return f.Current().Internals().Transactions.Stats().Undelivered
}

// cutOffTopic creates the topic "stuck" on a new member, and then isolates that member.
// The coordinators must exist, so that the new member has none of their replicas.
func (f *fixture) cutOffTopic() {
	member := f.Add()
	f.WaitReady(member)

	f.Create("stuck", stele.TopicConfig{Partitions: 1, Replicas: 1})
	f.Equal(member, f.Leader("stuck", 0), "the member without replicas gets the new one")
	f.Partition(member)
}

func noRebalance(cfg *stele.Config) { cfg.NoRebalance = true }

// Property: T5
func TestALaterWriteFollowsACommit(t *testing.T) {
	run(t, 3, func(f *fixture) {
		transactor := f.transactor(stele.TransactorConfig{})
		producer, err := f.Node(1).NewProducer(stele.ProducerConfig{})
		f.NoError(err)

		const pairs = 20
		for i := 0; i < 2*pairs; i += 2 {
			f.commit(f.Ctx, transactor, strconv.Itoa(i), "a")
			f.OK(producer.Produce(f.Ctx, "a", feature.Words(strconv.Itoa(i+1))...))
		}

		f.Equal(feature.Count(0, 2*pairs), f.Text("a"))
		f.Zero(f.returnedEarly())
	})
}

// Property: T5
func TestASharedCommitHasArrivedEvenIfItsNodeCrashesAtOnce(t *testing.T) {
	run(t, 3, func(f *fixture) {
		// Only the coordinator's leader crashes, so that the next call need not wait for an election.
		survivor := f.Leader("a", 0)
		f.Via = (survivor + 1) % 3
		if f.Via == f.MetadataLeader() {
			f.Via = (survivor + 2) % 3
		}

		first := f.pool()
		f.OK(first.write(f.Ctx, "b", 0, feature.Words("x")...))
		time.Sleep(time.Second) // for the coordinators' elections

		write := func() { assert.NoError(t, feature.ErrOf(first.write(f.Ctx, "a", 0, feature.Words("placed")...))) }
		first.together(write, write)
		f.Kill(f.Via)

		f.Via = survivor
		f.OK(f.pool().write(f.Ctx, "a", 0, feature.Words("canceled")...))
		f.Equal("placed placed canceled", f.Text("a"))
	})
}

// Property: T5
func TestOrderHoldsThroughAFailover(t *testing.T) {
	longtest.SkipSlow(t)

	// With five members, some coordinators have no replica of the target that could name its new leader.
	const members = 5
	faults := map[string]func(f *fixture, network *pipenet.Network, member int){
		"a crash": func(f *fixture, _ *pipenet.Network, member int) { f.Kill(member) },
		"silence": func(f *fixture, network *pipenet.Network, member int) {
			network.Stall(f.Node(member).Name(), 30*time.Second)
		},
	}

	for name, fail := range faults {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				var network pipenet.Network
				f := &fixture{feature.On(t, nil), require.New(t)}
				f.Cluster = topictest.StartOn(t, members, func(name, _ string) transport.Transport {
					tcp, err := transport.NewTCP(transport.TCPConfig{Listener: network.Listen(name), Dialer: network.DialFrom(name)})
					f.NoError(err)
					return tcp
				}, func(cfg *stele.Config) { cfg.Tick = 0 })
				f.Create("a", stele.TopicConfig{Partitions: 1})

				// The client has no replica of any coordinator either.
				f.Use(f.Connect())
				var transactors []*stele.Transactor
				for i := range 16 {
					transactors = append(transactors, f.transactor(stele.TransactorConfig{Name: fmt.Sprint("t", i)}))
					f.commit(f.Ctx, transactors[i], "before", "a")
				}

				fail(f, &network, f.Leader("a", 0))

				arrived := make(chan bool)
				for i, transactor := range transactors {
					go func() {
						tx := transactor.Begin()
						assert.NoError(t, tx.Produce(f.Ctx, "a", feature.Words(fmt.Sprint("t", i))...))
						assert.NoError(t, tx.Commit(f.Ctx))

						ended, cancel := context.WithCancel(f.Ctx)
						cancel()
						arrived <- tx.Wait(ended) == nil
					}()
				}

				late := 0
				for range transactors {
					if !<-arrived {
						late++
					}
				}
				f.Zero(late, "commits that returned before their delivery")
				f.Zero(f.returnedEarly())
			})
		})
	}
}

func TestACommitWaitsOnlyBrieflyForAnUnavailableTopic(t *testing.T) {
	run(t, 3, func(f *fixture) {
		transactor := f.transactor(stele.TransactorConfig{})
		f.commit(f.Ctx, transactor, "0", "a")
		f.cutOffTopic()

		_, took := f.commit(f.Within(time.Second), transactor, "0", "stuck")
		f.Equal(time.Second, took, "the deadline ends the wait, and is no error")

		_, took = f.commit(f.Ctx, transactor, "1", "stuck")
		f.InDelta(4, took.Seconds(), 0.1, "until deliveries have failed for five seconds")

		tx, took := f.commit(f.Ctx, transactor, "2", "stuck", "a")
		f.Less(took, 100*time.Millisecond)
		f.Write("a", 0, feature.Words("3")...)
		f.Equal("0 2 3", f.Text("a"), "it still waits for its other topics")

		f.ErrorIs(tx.Wait(f.Within(20*time.Second)), stele.ErrOutcomeUnknown, "Wait is strict")
		f.EqualValues(3, f.returnedEarly())

		// Once deliveries succeed again, so does the promise.
		f.Heal()
		f.NoError(tx.Wait(f.Ctx))
		f.commit(f.Ctx, transactor, "3", "stuck")
		f.Equal("0 1 2 3", f.Text("stuck"))
		f.EqualValues(3, f.returnedEarly())
	}, noRebalance)
}

func TestBelowVersion12ACommitWaitsFiveSecondsForAnUnavailableTopic(t *testing.T) {
	run(t, 3, func(f *fixture) {
		transactor := f.transactor(stele.TransactorConfig{})
		f.commit(f.Ctx, transactor, "0", "a")
		f.Equal("0", f.Text("a"))
		f.cutOffTopic()

		for range 2 {
			_, took := f.commit(f.Ctx, transactor, "x", "stuck")
			f.InDelta(5, took.Seconds(), 0.1)
		}
		f.EqualValues(2, f.returnedEarly())
	}, noRebalance, func(cfg *stele.Config) { cfg.MaxVersion = 11 })
}

func TestCallsThatWaitForAnUnavailableTopicHoldUpNoOther(t *testing.T) {
	run(t, 3, func(f *fixture) {
		p := f.pool()
		f.OK(p.write(f.Ctx, "a", 0, feature.Words("0")...))
		f.cutOffTopic()

		// They are more than the functions that may run at once, and share their commit with the first healthy call.
		var calls []func()
		for range 100 {
			calls = append(calls, func() { assert.NoError(t, feature.ErrOf(p.write(f.Ctx, "stuck", 0, feature.Words("x")...))) })
		}

		p.together(append(calls, func() {
			for _, word := range []string{"1", "2"} {
				began := time.Now()
				assert.NoError(t, feature.ErrOf(p.write(f.Ctx, "a", 0, feature.Words(word)...)))
				assert.Less(t, time.Since(began), 200*time.Millisecond)
			}
			assert.Equal(t, "0 1 2", f.Text("a"))
		})...)
		f.EqualValues(100, f.returnedEarly())
	}, noRebalance)
}

func TestTransformDoesNotWaitForItsDeliveries(t *testing.T) {
	run(t, 3, func(f *fixture) {
		f.Write("in", 0, feature.Words(feature.Count(0, 9))...)
		_, transactor := f.join()
		f.cutOffTopic()

		// Three records make a transaction, so a wait would allow only the first.
		handled := 0
		f.ErrorIs(transactor.Run(f.Within(3*time.Second), func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			handled++
			return tx.Produce(ctx, "stuck", r.Record)
		}), context.DeadlineExceeded)
		f.Equal(9, handled)
		f.Zero(f.returnedEarly())
	}, noRebalance)
}
