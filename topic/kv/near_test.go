package kv_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

// withFollower runs a test whose store is open on the leader's node, and passes it the store of another member.
func withFollower(t *testing.T, test func(s *service, follower user, cut func())) {
	runService(t, 3, func(s *service) {
		leader := s.Leader(s.store.Topic(), 0)
		s.store = s.openOn(s.Node(leader))
		follower := s.openOn(s.Node((leader + 1) % 3))

		test(s, follower, func() {
			s.OK(follower.Revision(s.Ctx)) // it has all earlier writes
			s.Partition((leader + 1) % 3)
		})
	})
}

func text(ctx context.Context, tx *kv.Tx, key string) string {
	e, _ := tx.Get(ctx, key) // Transact returns any error but ErrNotFound
	return string(e.Value)
}

func TestARunOnStaleReadsNeverCounts(t *testing.T) {
	withFollower(t, func(s *service, follower user, cut func()) {
		s.store.put("other", "present")
		reads := map[string]func(context.Context, *kv.Tx) string{
			"Get": func(ctx context.Context, tx *kv.Tx) string { return text(ctx, tx, "key") },
			"GetMany": func(ctx context.Context, tx *kv.Tx) string {
				entries, err := tx.GetMany(ctx, "key", "other")
				s.NoError(err)
				return string(entries[0].Value)
			},
			"List": func(ctx context.Context, tx *kv.Tx) string {
				page, err := tx.List(ctx, "key", kv.ListConfig{})
				s.NoError(err)
				return string(page.Entries[0].Value)
			},
		}
		mistakes := map[string]func(*kv.Tx) error{
			"a write":           func(tx *kv.Tx) error { return tx.Add(kv.Put("wrong", nil)) },
			"no op":             func(*kv.Tx) error { return nil },
			"an error":          func(*kv.Tx) error { return errors.New("wrong") },
			"an invalid op":     func(tx *kv.Tx) error { return tx.Add(kv.Put("", nil)) },
			"a missing topic":   func(tx *kv.Tx) error { return tx.Add(produce("absent", "wrong")) },
			"a false condition": func(tx *kv.Tx) error { return tx.Add(kv.Check("key", 0)) },
			"a bound":           func(tx *kv.Tx) error { return tx.Add(kv.Add("wrong", -1).AtLeast(0)) },
		}

		check := func(read, mistake string, run func(func(context.Context, *kv.Tx) error) error) {
			s.store.put("key", "old")
			cut()
			s.store.put("key", "new")

			var seen []string
			s.NoError(run(func(ctx context.Context, tx *kv.Tx) error {
				seen = append(seen, reads[read](ctx, tx))
				if len(seen) > 1 {
					return nil
				}
				s.Heal()
				return mistakes[mistake](tx)
			}), "%s and %s", read, mistake)
			s.Equal([]string{"old", "new"}, seen, "%s and %s", read, mistake)
		}
		transact := func(f func(context.Context, *kv.Tx) error) error { return errOf(follower.Transact(s.Ctx, f)) }
		once := func(f func(context.Context, *kv.Tx) error) error {
			return follower.Once(s.Ctx, topictest.Job(stele.Record{}), "step", f)
		}

		for mistake := range mistakes {
			check("Get", mistake, transact)
		}
		for _, mistake := range []string{"a write", "no op"} {
			check("GetMany", mistake, transact)
			check("List", mistake, transact)
			check("Get", mistake, once)
		}
		s.Empty(s.store.all("wrong"))
	})
}

func TestNoRunMissesAKeyThatWasCreatedBeforeItsCall(t *testing.T) {
	withFollower(t, func(s *service, follower user, cut func()) {
		cut()
		s.store.put("key", "new")
		time.AfterFunc(100*time.Millisecond, s.Heal)

		created := false
		s.OK(follower.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
			if _, err := tx.Get(ctx, "key"); !errors.Is(err, kv.ErrNotFound) {
				return err
			}
			created = true
			return tx.Add(kv.Put("key", nil))
		}))
		s.False(created)
	})
}

func TestACutOffReplicaEndsNoTransactionAndFeedsNoWorker(t *testing.T) {
	withFollower(t, func(s *service, follower user, cut func()) {
		s.store.put("key", "old")
		cut()
		s.store.put("key", "new")

		_, err := follower.Transact(s.Within(time.Second), func(ctx context.Context, tx *kv.Tx) error {
			return errors.New(text(ctx, tx, "key"))
		})
		s.ErrorIs(err, stele.ErrRetry)

		// The handler's look at the mark is linearizable, so the key must change after that.
		s.Heal()
		var seen []string
		worker := follower.Worker(func(ctx context.Context, tx *kv.Tx, _ stele.QueueMessage) error {
			cut()
			s.store.put("key", "newest")
			time.AfterFunc(100*time.Millisecond, s.Heal)
			seen = append(seen, text(ctx, tx, "key"))
			return nil
		})
		s.NoError(worker(s.Ctx, topictest.Job(stele.Record{})))
		s.Equal([]string{"newest"}, seen)
	})
}

func TestStaleValuesAreNotTooLargeForATransaction(t *testing.T) {
	withFollower(t, func(s *service, follower user, cut func()) {
		keys := strings.Fields("a b c d e")
		for _, key := range keys {
			s.store.put(key, strings.Repeat(".", 900<<10))
		}
		cut()
		s.store.put("a", "")

		time.AfterFunc(100*time.Millisecond, s.Heal)
		s.OK(follower.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error { return errOf(tx.GetMany(ctx, keys...)) }))
	})
}

func TestATransactionSeesTheWritesOfItsNodeAtOnce(t *testing.T) {
	withFollower(t, func(s *service, follower user, _ func()) {
		for _, store := range []user{follower, s.openOn(s.Connect())} {
			for i := range 10 {
				store.put("key", fmt.Sprint(i))
				s.OK(store.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
					s.Equal(i, number(ctx, tx, "key"))
					return tx.Add(kv.Delete("key"))
				}))
			}
		}
	})
}

func TestASlowFunctionOnAClientWritesToATopicThatWasCreatedAgain(t *testing.T) {
	runService(t, 1, func(s *service) {
		node := s.Connect()
		client := s.openOn(node)
		s.OK(client.Transact(s.Ctx, func(_ context.Context, tx *kv.Tx) error { return tx.Add(produce("events", "first")) }))

		s.OK(client.Transact(s.Ctx, func(_ context.Context, tx *kv.Tx) error {
			time.Sleep(100 * time.Millisecond) // the metadata have been read ahead
			s.CutClient(node, 0)
			defer s.Heal()

			s.NoError(s.Current().DeleteTopic(s.Ctx, "events", stele.WithGrace(0)))
			s.Create("events", stele.TopicConfig{Partitions: 1})
			return tx.Add(produce("events", "second"))
		}))
		s.Equal("second", s.Text("events"))
	})
}
