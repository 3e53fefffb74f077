//go:build integration

package scalebench

import (
	"context"
	"encoding/binary"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/feature/txn"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/queue"
)

// round is the virtual time of a quorum write in runCounted, and of a call to another node.
const round = 200 * time.Microsecond

// transactor returns a function that commits a record to "t" through a node's shared commits.
func (c *counted) transactor(node int) func(stele.Record) error {
	pool := c.Node(node).Internals().Transactions.NewPool()
	return func(r stele.Record) error {
		return pool.Transact(c.T.Context(), func(ctx context.Context, tx *txn.Tx) error {
			return tx.Produce(admit.KeepSkipHeaders(ctx), "t", r) // r may pose as a redriven record
		})
	}
}

// work runs workers for a queue of "t" on all nodes.
func (c *counted) work(cfg queue.WorkConfig, handle func(stele.QueueMessage)) (stop func()) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var all sync.WaitGroup
	for i := range c.Size() {
		q, err := c.Node(i).CreateQueue(ctx, "t", "q", stele.QueueConfig{})
		require.NoError(c.T, err)
		all.Go(func() {
			assert.NoError(c.T, q.Work(ctx, cfg, func(_ context.Context, m stele.QueueMessage) error {
				handle(m)
				return nil
			}))
		})
	}

	return func() {
		cancel()
		all.Wait()
	}
}

func (c *counted) proposals() float64 { return c.metric("stele_proposals_total", "") }

func TestRoundsAndWritesFromTransactToWorker(t *testing.T) {
	longtest.SkipSlow(t)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // as in TestBlockingCallsWaitOneRound
	runCounted(t, 1, func(c *counted) {
		transact := c.transactor(c.leaderOf("t"))

		// The linearizable read before a commit takes a round trip to the metadata leader, and one from there to its voters.
		read := 2.0
		if c.Node(c.leaderOf("t")).Internals().Meta.GroupStatus().Role.IsLeader() {
			read = 1
		}

		for _, load := range []struct {
			name              string
			callers, prefetch int
			pause             time.Duration
			rounds, writes    float64 // limits per job
		}{
			{"one caller", 1, 0, 3 * round, 2.3, 3.4},  // the commit, then the delivery along with the lease and the last ack
			{"few callers", 8, 0, 3 * round, 2.3, 0.9}, // three writes for the first caller, and three for the other seven
			{"more callers than workers", 100, 512, 0, 2.5, 0.06},
		} {
			var jobs, waited atomic.Int64
			stop := c.work(queue.WorkConfig{Workers: 16, Prefetch: load.prefetch}, func(m stele.QueueMessage) {
				jobs.Add(1)
				waited.Add(time.Now().UnixNano() - int64(binary.BigEndian.Uint64(m.Value)))
			})
			run := func() {
				jobs.Store(0)
				waited.Store(0)
				c.callTogether(load.callers, func(int) error {
					time.Sleep(load.pause)
					return transact(stele.Record{Value: binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano()))})
				})
				virtual.Sleep(30 * time.Millisecond) // for the last acknowledgements
			}

			run() // creates the coordinators
			virtual.Sleep(time.Second)
			run() // opens sessions, and lets prefetching grow
			before := c.proposals()
			run()
			stop()

			n := float64(load.callers * callsEach)
			rounds := float64(waited.Load()) / float64(round) / n
			writes := (c.proposals() - before) / n
			c.T.Logf("%s: %.2f rounds and %.3f writes per job", load.name, rounds, writes)
			require.EqualValues(c.T, n, jobs.Load())
			if !raceEnabled() {
				assert.Less(c.T, rounds, read+load.rounds, load.name)
				assert.Less(c.T, writes, load.writes, load.name)
			}
		}

		c.requireOneRound("Transact", func(int) error { return transact(stele.Record{}) })
	})
}

// Only a network that takes time lets a lease be proposed before its record is committed.
func TestALeaseThatSharesTheDeliverySkipsAnotherQueuesRecord(t *testing.T) {
	runCounted(t, 1, func(c *counted) {
		ctx := c.T.Context()
		var jobs atomic.Int64
		defer c.work(queue.WorkConfig{}, func(m stele.QueueMessage) {
			assert.Equal(c.T, "t/q", string(m.Value))
			assert.Equal(c.T, 1, m.Attempt)
			jobs.Add(1)
		})()

		transact := c.transactor(0)
		for _, owner := range [][]byte{[]byte("t/other"), []byte("t/q")} {
			require.NoError(c.T, transact(stele.Record{Value: owner, Headers: []stele.Header{{Key: "stele-redrive", Value: owner}}}))
			virtual.Sleep(time.Second)
		}

		q, err := c.Node(0).OpenQueue(ctx, "t", "q")
		require.NoError(c.T, err)
		status, err := q.Status(ctx)
		require.NoError(c.T, err)
		require.Zero(c.T, status.Depth)
		require.EqualValues(c.T, 1, jobs.Load())
	})
}
