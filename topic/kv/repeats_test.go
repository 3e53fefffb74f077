package kv_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// repeating returns the detail of the node's problem transaction_repeating, or "".
func repeating(node *stele.Node) string {
	for _, p := range node.Internals().Problems.Own() {
		if p.Code == "transaction_repeating" {
			return p.Detail
		}
	}
	return ""
}

// lose runs a transaction whose first runs take some time each, and conflict. It returns the number of all runs.
func (s *service) lose(times int, each time.Duration) (runs int, _ error) {
	_, err := s.store.Transact(s.Within(9*time.Minute), func(ctx context.Context, tx *kv.Tx) error {
		add(ctx, tx, "busy", 1)
		if runs++; runs <= times {
			time.Sleep(each)
			s.store.put("busy", "0")
		}
		return nil
	})
	return runs, err
}

func TestASlowFunctionThatKeepsLosingFails(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.OK(s.lose(2, 600*time.Millisecond))
		s.Empty(repeating(s.Current()))

		began := time.Now()
		runs, err := s.lose(1000, 600*time.Millisecond)
		s.Equal(20, runs)
		s.Greater(time.Since(began), 30*time.Second, "it backs off")
		s.ErrorIs(err, kv.ErrContended)
		s.Equal(stele.OutcomeRetry, stele.OutcomeOf(err))

		s.Contains(repeating(s.Current()), `"busy"`)
		s.EqualValues(2+19, s.Current().Internals().States.Stores().Repeats())
	})
}

func TestAQuickFunctionIsRepeatedUntilItWins(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.OK(s.lose(30, 400*time.Millisecond))
		s.Empty(repeating(s.Current()))

		s.OK(s.lose(160, 400*time.Millisecond))
		s.Contains(repeating(s.Current()), `"busy"`, "it has lost for over a minute")
	})
}

func TestSlowFunctionsOnOneKeyAllFinish(t *testing.T) {
	runService(t, 1, func(s *service) {
		concurrently(32, func(int) {
			assert.NoError(s.TB, errOf(s.store.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
				add(ctx, tx, "busy", 1)
				time.Sleep(600 * time.Millisecond)
				return nil
			})))
		})
		s.Equal([]string{"busy=32"}, s.store.all(""))
	})
}

// runDistant runs a test on three nodes with a round trip of 2 ms.
func runDistant(t *testing.T, test func(*service)) {
	faults := transport.Faults{MinLatency: time.Millisecond, MaxLatency: time.Millisecond}
	testcluster.Run(t, testcluster.Options{Faults: faults}, func(c *testcluster.Cluster) {
		c.StartAll()
		s := &service{Fixture: feature.On(c.T, c.Node(0)), Assertions: require.New(c.T)}
		s.store = s.openOn(c.Node(0))
		s.store.commit(kv.Add("ready", 1))
		test(s)
	})
}

func numberedKeys(n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint("key/", i))
	}
	return keys
}

func TestTheStoresReadsDoNotMakeARunSlow(t *testing.T) {
	longtest.SkipSlow(t)
	runDistant(t, func(s *service) {
		runs := 0
		s.OK(s.store.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
			began := time.Now()
			for _, key := range numberedKeys(280) {
				number(ctx, tx, key)
			}
			s.Greater(time.Since(began), 500*time.Millisecond)

			if runs++; runs <= 4 {
				s.store.put("key/0", "")
			}
			return tx.Add(kv.Put("done", nil))
		}))
		s.Empty(repeating(s.Current()))
	})
}

func TestGetManyInATransactionTakesOneRead(t *testing.T) {
	runDistant(t, func(s *service) {
		// A worker's reads are linearizable, so each costs a round trip on a member too.
		worker := s.store.Worker(func(ctx context.Context, tx *kv.Tx, _ stele.QueueMessage) error {
			var took []time.Duration
			for _, keys := range [][]string{{"one"}, numberedKeys(280)} {
				began := time.Now()
				s.OK(tx.GetMany(ctx, keys...))
				took = append(took, time.Since(began))
			}
			s.Log(took)
			s.Less(slices.Max(took), 2*slices.Min(took))
			return nil
		})
		s.NoError(worker(s.Ctx, topictest.Job(stele.Record{})))
	})
}
