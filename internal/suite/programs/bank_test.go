//go:build integration

package programs

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bank"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

var bankFlaw bank.Flaw

func init() {
	flag.Var(&bankFlaw, "bank.flaw", "a mistake that the workload bank must find: second-call or plain-handlers")
}

// bankWorkload commits keys, events, jobs and timers together, and handles them on every node. See package bank.
type bankWorkload struct {
	*trial
	transfers bank.History
	prepared  time.Time
	repeats   atomic.Int64 // deliveries that found their work done
}

func newBankWorkload(r *trial) workload { return &bankWorkload{trial: r} }

func (w *bankWorkload) topics() []workloadTopic {
	two := stele.TopicConfig{Partitions: 2}
	return []workloadTopic{{bank.Events, two}, {bank.Jobs, two}, {name: bank.Timers}, {bank.StoreTopic, machineConfig}}
}

func (w *bankWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := bank.Open(ctx, n, bankFlaw)
	w.prepared = time.Now()
	return err
}

// openBank returns nil if the client ends first.
func (c *client) openBank() (b *bank.Bank) {
	if c.catchUp() {
		c.open(func(ctx context.Context) (err error) {
			b, err = bank.Open(ctx, c.node, bankFlaw)
			return err
		})
	}
	return b
}

var bankOutcomes = map[effect]bank.Outcome{happened: bank.Acknowledged, possible: bank.Unknown, excluded: bank.Failed}

func (w *bankWorkload) write(c *client) {
	b := c.openBank()
	for b != nil && c.think(writeEvery) {
		// Some calls run out of time at a random step of their commit.
		within := drawFrom(c.rng, callWithin, callWithin, callWithin, time.Duration(c.rng.Int64N(int64(40*time.Millisecond))))

		var revision kv.Revision
		a := w.transfers.Begin(c.rng, c.unique())
		effect := c.effectOf(c.call(func(ctx context.Context) (err error) {
			ctx, cancel := context.WithTimeout(ctx, within)
			defer cancel()
			revision, err = b.Transfer(ctx, a.Transfer)
			return err
		}))

		w.transfers.End(a, bankOutcomes[effect], revision)
		if effect == happened {
			w.completed.Add(1)
		}
	}
}

var errLostAck = errors.New("the acknowledgement is lost")

func (w *bankWorkload) consume(c *client) {
	b := c.openBank()
	if b == nil {
		return
	}

	var handlers sync.WaitGroup
	for _, run := range []func(context.Context, bank.Hook) error{b.Work, b.Consume} {
		handlers.Go(func() {
			for c.alive() {
				_ = c.vet(run(c.ctx, func(d bank.Delivery) error { return w.committed(c, d) }))
				testcluster.SleepIn(c.ctx, time.Second)
			}
		})
	}
	handlers.Wait()
}

// committed runs between a handler's commit and its acknowledgement. A crash on cue can strike there, and some handlers fail.
func (w *bankWorkload) committed(c *client, d bank.Delivery) error {
	if d.Repeated {
		w.repeats.Add(1)
	}
	c.p.cues.acknowledged("a handler of "+d.Topic, c.fs)

	// Handlers run concurrently, so they cannot use the client's source.
	if rand.N(20) == 0 {
		return errLostAck
	}
	return nil
}

func (w *bankWorkload) check(ctx context.Context, n *stele.Node) error {
	books, err := readBooks(ctx, n)
	if err != nil {
		return err
	}

	// The bank is idle, so a second look must not get the chance to hide a violation.
	report := w.transfers.Audit(books, w.p.clocks.reliable)
	require.NoError(w.p.c.T, report.Err(), "seed %d", w.p.seed)
	w.p.c.T.Logf("bank: %v; %d deliveries found their work done", report, w.repeats.Load())
	return nil
}

func readBooks(ctx context.Context, n *stele.Node) (*bank.Books, error) {
	b, err := bank.Open(ctx, n, bankFlaw)
	if err != nil {
		return nil, err
	}
	return b.Read(ctx)
}

func (w *bankWorkload) preparedAt() time.Time { return w.prepared }

// checkRestored finishes the bank's work in a restored cluster, and audits it.
func (w *bankWorkload) checkRestored(ctx context.Context, n *stele.Node, complete time.Time) error {
	b, err := bank.Open(ctx, n, bankFlaw)
	if err != nil {
		return err
	}

	var handlers sync.WaitGroup
	defer handlers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	for _, run := range []func(context.Context, bank.Hook) error{b.Work, b.Consume} {
		handlers.Go(func() { _ = run(ctx, func(bank.Delivery) error { return nil }) }) // if it fails, the bank stays busy
	}

	books, err := b.Read(ctx)
	for err != nil && testcluster.SleepIn(ctx, 2*time.Second) {
		books, err = b.Read(ctx)
	}
	if err != nil {
		return err
	}

	report := w.transfers.Until(complete).Audit(books, w.p.clocks.reliable)
	w.p.c.T.Logf("bank, restored: %v", report)
	return report.Err()
}

// output returns the events that the group has handled.
func (w *bankWorkload) output(ctx context.Context, n *stele.Node) (values []string, _ error) {
	books, err := readBooks(ctx, n)
	if err != nil {
		return nil, err
	}

	values = slices.Concat(slices.Collect(maps.Values(books.Logs))...)
	return slices.DeleteFunc(values, func(v string) bool { return books.Handled(bank.Events, v) == 0 }), nil
}

// checkRecovered requires new commits to be whole after a forced recovery, although their partitions may have
// records of later commits than the store has kept.
func (w *bankWorkload) checkRecovered(n *stele.Node) {
	ctx, cancel := context.WithTimeout(w.p.c.T.Context(), time.Minute)
	defer cancel()
	b, err := bank.Open(ctx, n, bankFlaw)
	require.NoError(w.p.c.T, err, "seed %d", w.p.seed)

	var ids []string
	for account := range 8 {
		ids = append(ids, fmt.Sprint("after-recovery.", account))
		_, err := b.Transfer(ctx, bank.Transfer{ID: ids[account], From: account, Amount: 1, Timer: time.Second})
		require.NoError(w.p.c.T, err, "seed %d", w.p.seed)
	}

	var books *bank.Books
	w.p.insist("the bank is idle", func(ctx context.Context, _ *stele.Node) (err error) {
		books, err = b.Read(ctx)
		return err
	})
	for _, id := range ids {
		for _, topic := range []string{bank.Events, bank.Jobs, bank.Timers} {
			require.Equal(w.p.c.T, 1, books.Handled(topic, id), "seed %d: commits for %s of %s", w.p.seed, id, topic)
		}
	}
}
