package kv_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
)

func noRebalance(cfg *stele.Config) { cfg.NoRebalance = true }

func (s *service) returnedEarly() uint64 {
	return s.Current().Internals().States.Stores().ReturnedEarly()
}

// timed commits ops, and returns how long that took.
func (s *service) timed(ctx context.Context, ops ...kv.Op) (kv.Revision, time.Duration) {
	began := time.Now()
	revision, err := s.store.Commit(ctx, ops...)
	assert.NoError(s.TB, err)
	return revision, time.Since(began)
}

// cutOffTopic creates the topic "stuck" on a new member, and then isolates that member.
func (s *service) cutOffTopic() {
	member := s.Add()
	s.WaitReady(member)

	s.Create("stuck", stele.TopicConfig{Partitions: 1, Replicas: 1})
	s.Equal(member, s.Leader("stuck", 0), "the member without replicas gets the new one")
	s.Partition(member)
}

func TestALaterWriteFollowsACommit(t *testing.T) {
	runService(t, 3, func(s *service) {
		producer, err := s.Node(s.Leader("events", 0)).NewProducer(stele.ProducerConfig{})
		s.NoError(err)

		n := 0
		for _, node := range []*stele.Node{s.Node(0), s.Node(1), s.Node(2), s.Connect()} {
			store := s.openOn(node)
			for range 10 {
				store.commit(produce("events", strconv.Itoa(n)))
				s.OK(producer.Produce(s.Ctx, "events", feature.Words(strconv.Itoa(n+1))...))
				n += 2
			}
		}

		s.Equal(feature.Count(0, n), s.Text("events"))
		s.Zero(s.returnedEarly())
	})
}

func TestACommitWaitsThroughAnElection(t *testing.T) {
	for _, victim := range []string{"events", "_stele.kv.test"} {
		runService(t, 3, func(s *service) {
			s.Use(s.Connect())
			s.store = s.openOn(s.Current())
			s.store.commit(produce("events", "0"))

			s.Partition(s.Leader(victim, 0))
			s.store.commit(produce("events", "1"))
			s.Zero(s.returnedEarly())

			s.Write("events", 0, feature.Words("2")...)
			s.Equal("0 1 2", s.Text("events"))
		})
	}
}

func TestACommitWaitsOnlyBrieflyForAnUnavailableTopic(t *testing.T) {
	runService(t, 3, func(s *service) {
		s.cutOffTopic()

		_, took := s.timed(s.Within(time.Second), produce("stuck", "0"))
		s.Equal(time.Second, took, "the deadline ends the wait, and is no error")

		// Commits that wait hold up no other.
		var waiting sync.WaitGroup
		for range 50 {
			waiting.Go(func() {
				_, took := s.timed(s.Ctx, produce("stuck", "x"))
				assert.InDelta(s.TB, 4, took.Seconds(), 0.3, "until deliveries have failed for five seconds")
			})
		}
		time.Sleep(time.Second)
		_, took = s.timed(s.Ctx, kv.Put("a", nil), produce("events", "0"))
		s.Less(took, 100*time.Millisecond)
		waiting.Wait()

		revision, took := s.timed(s.Ctx, produce("stuck", "1"), produce("events", "1"))
		s.Less(took, 100*time.Millisecond)
		s.Write("events", 0, feature.Words("2")...)
		s.Equal("0 1 2", s.Text("events"), "it still waits for its other topics")
		s.EqualValues(52, s.returnedEarly())

		s.NoError(s.store.Wait(s.Within(time.Second), revision, "events"))
		s.ErrorIs(s.store.Wait(s.Within(40*time.Second), revision), stele.ErrOutcomeUnknown, "Wait is strict")
		s.ErrorIs(s.store.Wait(s.Within(time.Second), revision, "events", "stuck"), stele.ErrOutcomeUnknown)

		// Once deliveries succeed again, so does the promise.
		s.Heal()
		s.NoError(s.store.Wait(s.Ctx, revision))
		s.Len(s.Read("stuck"), 52)
		s.store.commit(produce("stuck", "2"))
		s.Len(s.Read("stuck"), 53)
		s.EqualValues(52, s.returnedEarly())
	}, noRebalance)
}

func TestWaitRefusesWhatItCannotWaitFor(t *testing.T) {
	runService(t, 1, func(s *service) {
		revision := s.store.put("a", "1")
		s.NoError(s.store.Wait(s.Ctx, revision), "a store without records has delivered them all")

		s.ErrorIs(s.store.Wait(s.Ctx, revision+1000), kv.ErrUnknownRevision)
		s.ErrorIs(s.store.Wait(s.Ctx, revision, "absent"), stele.ErrTopicNotFound)
	})
}
