package kv_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// A service is a cluster with a store, and the topics "events" and "jobs" of one partition each.
type service struct {
	*feature.Fixture
	*require.Assertions
	store user
}

func runService(t *testing.T, nodes int, test func(*service), configure ...func(*stele.Config)) {
	feature.Run(t, nodes, func(f *feature.Fixture) {
		f.Create("events", stele.TopicConfig{Partitions: 1})
		f.Create("jobs", stele.TopicConfig{Partitions: 1})

		s := &service{Fixture: f, Assertions: require.New(f)}
		s.store = s.openOn(f.Current())
		test(s)
	}, configure...)
}

func (s *service) openOn(node *stele.Node) user { return open(s.TB.(*testing.T), node, kv.Config{}) }

func (s *service) status() schedule.Status {
	status, err := s.store.Scheduler().Status(s.Ctx)
	s.NoError(err)
	return status
}

func produce(topic, word string) kv.Op { return kv.Produce(topic, stele.Record{Value: []byte(word)}) }

func timer(id string, after time.Duration) kv.Op {
	return kv.Schedule(schedule.Item{ID: id, Topic: "jobs", After: after, Record: stele.Record{Value: []byte(id)}})
}

func TestACommitAppliesAllOfItsOpsOrNone(t *testing.T) {
	runService(t, 1, func(s *service) {
		first := s.store.commit(kv.Put("a", nil), produce("events", "1"), timer("trial", time.Minute), timer("kept", time.Minute))
		s.Equal("1", s.Text("events"))

		ops := []kv.Op{kv.Put("b", nil), produce("events", "2"), timer("dun", time.Second), kv.Unschedule("trial")}
		_, err := s.store.Commit(s.Ctx, append(ops, kv.Check("a", 0))...)
		s.Equal(&kv.ConflictError{Key: "a", Actual: first}, err)
		s.Equal([]string{"a="}, s.store.all(""))
		s.EqualValues(2, s.status().Waiting)

		s.store.commit(append(ops, kv.Check("a", first))...)
		time.Sleep(time.Minute + time.Second)
		s.Equal([]string{"a=", "b="}, s.store.all(""))
		s.Equal("1 2", s.Text("events"))
		s.Equal("dun kept", s.Text("jobs"))
		s.Equal(schedule.Status{Delivered: 4, Canceled: 1}, s.status())
	})
}

func TestATimerWhoseDelayHasPassedIsDueWithItsCommit(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.OK(s.store.Commit(s.Ctx, kv.Put("a", nil), timer("late", -time.Second), timer("later", time.Hour)))

		s.Equal("late", s.Text("jobs"))
	})
}

func TestARefusedRecordWritesNoKey(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Create("small", stele.TopicConfig{Partitions: 1, MaxRecordBytes: 1024})
		commit := func(op kv.Op) error {
			return errOf(s.store.Commit(s.Ctx, kv.Put("a", nil), produce("events", "1"), op))
		}

		s.ErrorIs(commit(produce("absent", "x")), stele.ErrTopicNotFound)

		var large *stele.TooLargeError
		s.ErrorAs(commit(produce("small", strings.Repeat("x", 2000))), &large)
		s.Equal(2, large.Record, "the index of the op")
		s.ErrorContains(commit(timer("x", schedule.MaxDelay+1)), "ops[2].After")

		for _, op := range []kv.Op{
			produce("events", "x").If(0),
			produce("events", "x").WithTTL(time.Second),
			produce("events", strings.Repeat("x", kv.MaxCommitSize)),
			produce(s.store.Topic(), "x"),
			kv.Unschedule(""),
		} {
			s.Equal(stele.OutcomeRefused, stele.OutcomeOf(commit(op)))
		}

		s.Empty(s.store.all(""))
		s.Empty(s.Text("events"))
	})
}

func TestACommitOfRecordsAloneHasARevisionAndATime(t *testing.T) {
	runService(t, 1, func(s *service) {
		before := s.store.put("a", "1")
		buffer := []byte("1")
		op := kv.Produce("events", stele.Record{Value: buffer})
		buffer[0] = '2'

		began := time.Now()
		revision := s.store.commit(op)
		s.Greater(revision, before)
		s.Equal("1", s.Text("events"), "the op has a copy")
		s.WithinDuration(began, s.Read("events")[0].Timestamp, time.Millisecond)

		// A watcher gets no empty change, and can start at that revision.
		s.store.put("a", "2")
		expect(s.store.t, pull(s.store.t, s.store.Watch(s.Ctx, "", before)), "a=2")
		expect(s.store.t, pull(s.store.t, s.store.Watch(s.Ctx, "", revision)), "a=2")
	})
}

func TestAStoresTimersAreItsOwn(t *testing.T) {
	runService(t, 1, func(s *service) {
		other, err := schedule.Open(s.Ctx, s.Current(), "test", schedule.Config{})
		s.NoError(err)
		s.NoError(other.Add(s.Ctx, schedule.Item{ID: "a", Topic: "jobs", After: time.Second, Record: feature.Words("other")[0]}))

		s.store.commit(kv.Unschedule("a"), timer("b", time.Hour))
		it, found, err := s.store.Scheduler().Get(s.Ctx, "b")
		s.NoError(err)
		s.True(found)
		s.Equal("jobs", it.Topic)

		time.Sleep(2 * time.Second)
		s.Equal("other", s.Text("jobs"))
	})
}

func TestARecordGoesToTheTopicThatHasItsNameNow(t *testing.T) {
	runService(t, 3, func(s *service) {
		client := s.Connect()
		store := s.openOn(client)
		store.commit(produce("events", "old"))

		// The client misses both changes.
		s.CutClient(client, 0, 1, 2)
		s.NoError(s.Current().DeleteTopic(s.Ctx, "events"))
		s.Create("events", stele.TopicConfig{Partitions: 1})
		s.Heal()

		store.commit(produce("events", "new"))
		s.Equal("new", s.Text("events"))
	})
}

func TestRecordsArriveOnceAndInOrderThroughCrashes(t *testing.T) {
	runService(t, 3, func(s *service) {
		store := s.openOn(s.Connect())

		const writers, each = 4, 30
		var running sync.WaitGroup
		for range writers {
			running.Go(func() {
				for range each {
					_, err := store.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
						e, _ := tx.Get(ctx, "n") // Transact returns any error but ErrNotFound
						tx.Add(kv.Put("n", append(e.Value, 'x')), produce("events", fmt.Sprint(len(e.Value))))
						return nil
					})
					assert.NoError(s.TB, err)
					time.Sleep(100 * time.Millisecond)
				}
			})
		}

		for _, topic := range []string{store.Topic(), "events"} {
			time.Sleep(500 * time.Millisecond)
			leader := s.Leader(topic, 0)
			s.Kill(leader)
			time.Sleep(time.Second)
			s.Restart(leader)
		}
		running.Wait()
		s.Equal(feature.Count(0, writers*each), s.Text("events"))
	})
}

func TestUnschedulingWorksOnAFullDisk(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.commit(kv.Put("a", nil), timer("a", time.Hour))
		fillDisks(s.Fixture)

		s.OK(s.store.Commit(s.Within(10*time.Second), kv.Delete("a"), kv.Unschedule("a")))
		s.Equal(schedule.Status{Canceled: 1}, s.status())
		s.Error(errOf(s.store.Commit(s.Within(10*time.Second), kv.Delete("a"), timer("b", time.Hour))), "this one adds data")
	})
}

func TestRecordsNeedClusterVersion12(t *testing.T) {
	runService(t, 1, func(s *service) {
		for _, err := range []error{
			errOf(s.store.Commit(s.Ctx, kv.Put("a", nil), produce("events", "1"))),
			errOf(s.store.Scheduler().Status(s.Ctx)),
			errOf(s.store.List(s.Ctx, "", kv.ListConfig{Reverse: true})),
			s.store.Wait(s.Ctx, 0),
		} {
			s.ErrorContains(err, "needs 12")
		}
		s.Empty(s.store.all(""))

		// Transactions need no new command.
		s.Equal([]int{10, 10, 10}, s.race([]user{s.store, s.store, s.store}, 10, 0))
	}, func(cfg *stele.Config) { cfg.MaxVersion = 11 })
}
