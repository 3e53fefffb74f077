package txn_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/txn"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// A pool notes where its transactions were committed.
type pool struct {
	*txn.Pool
	mu     sync.Mutex
	places []txn.Place
}

func (f *fixture) pool() *pool {
	return &pool{Pool: f.Current().Internals().Transactions.NewPool()}
}

func (p *pool) write(ctx context.Context, topic string, partition uint32, records ...stele.Record) (tx *txn.Tx, err error) {
	err = p.Transact(ctx, func(ctx context.Context, begun *txn.Tx) error {
		tx = begun
		return tx.ProduceTo(ctx, topic, partition, records...)
	})
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.places = append(p.places, tx.Place())
	}
	return tx, err
}

// count returns the coordinators, sessions and log entries that the pool has used.
func (p *pool) count() (homes, sessions, entries int) {
	h, s, e := map[ext.Partition]bool{}, map[txn.Place]bool{}, map[txn.Place]bool{}
	for _, at := range p.places {
		h[at.Home], s[txn.Place{Home: at.Home, Session: at.Session}], e[at] = true, true, true
	}
	return len(h), len(s), len(e)
}

// together makes calls whose transactions are offered at once.
func (p *pool) together(calls ...func()) {
	release := txn.HoldOffers(p.Pool)
	var all sync.WaitGroup
	for _, call := range calls {
		all.Go(call)
	}
	synctest.Wait()
	release()
	all.Wait()
}

// crowd has callers write pairs of records to "a", and checks that each arrives once and whole.
func (f *fixture) crowd(p *pool, callers, calls int, meanwhile func()) {
	var all errgroup.Group
	for c := range callers {
		all.Go(func() (err error) {
			for i := 0; i < calls && err == nil; i++ {
				_, err = p.write(f.Ctx, "a", 0, feature.Words(fmt.Sprintf("%d-%d %[1]d-%[2]d", c, i))...)
			}
			return err
		})
	}
	meanwhile()
	f.NoError(all.Wait())
	f.Until("the records have arrived", func() bool { return len(f.Read("a")) >= 2*callers*calls })
	values, seen := strings.Fields(f.Text("a")), map[string]bool{}
	f.Len(values, 2*callers*calls)
	for pair := range slices.Chunk(values, 2) {
		f.Equal(pair[0], pair[1])
		seen[pair[0]] = true
	}
	f.Len(seen, callers*calls)
}

func TestConcurrentTransactionsShareEntries(t *testing.T) {
	run(t, 3, func(f *fixture) {
		p := f.pool()
		f.OK(p.write(f.Ctx, "b", 0, feature.Words("first")...))
		time.Sleep(time.Second) // for the coordinators' elections
		p.places = nil

		// Links have random delays, so a commit that opens a session can outlast the shortest wait of an idle pool.
		txn.AssumeLoad(p.Pool)

		// Queue all transactions first. Otherwise the scheduler decides how many arrive during one commit.
		const callers = 256
		write := func() {
			_, err := p.write(f.Ctx, "a", 0, feature.Words("x")...)
			assert.NoError(t, err)
		}
		p.together(slices.Repeat([]func(){write}, callers)...)
		_, _, entries := p.count()
		f.Equal(callers/txn.MaxMembers, entries)

		f.Until("the records have arrived", func() bool { return len(f.Read("a")) == callers })
		homes, sessions, _ := p.count()
		f.Equal([]int{1, 1}, []int{homes, sessions}, "commits that are not late share their deliveries")
		_, leads := f.Current().Internals().Topics.Internals().Leads(p.places[0].Home)
		f.True(leads)
	})
}

func TestConcurrentTransactionsArriveOnceAndWhole(t *testing.T) {
	run(t, 3, func(f *fixture) { f.crowd(f.pool(), 256, 4, func() {}) })
}

func TestSharedCommitsSurviveTheirLeader(t *testing.T) {
	run(t, 3, func(f *fixture) {
		f.Use(f.Connect())
		p := f.pool()
		f.OK(p.write(f.Ctx, "b", 0, feature.Words("first")...))
		leader := slices.IndexFunc([]int{0, 1, 2}, func(i int) bool {
			_, leads := f.Node(i).Internals().Topics.Internals().Leads(p.places[0].Home)
			return leads
		})
		f.crowd(p, 32, 8, func() { f.Kill(leader) })
	})
}

func TestTransactionThatWasNotSentIsWithdrawn(t *testing.T) {
	run(t, 1, func(f *fixture) {
		p := f.pool()
		release := txn.HoldOffers(p.Pool)
		_, err := p.write(f.Within(time.Second), "a", 0, feature.Words("withdrawn")...)
		f.ErrorIs(err, context.DeadlineExceeded)
		f.Equal(stele.OutcomeRetry, stele.OutcomeOf(err))
		release()
		tx, err := p.write(f.Ctx, "a", 0, feature.Words("kept")...)
		f.NoError(err)
		f.NoError(tx.Wait(f.Ctx))
		f.Equal("kept", f.Text("a"))

		node := f.Current()
		f.NoError(node.Close(f.Ctx))
		_, err = p.write(f.Ctx, "a", 0, feature.Words("late")...)
		f.ErrorIs(err, stele.ErrClosed)
	})
}

// taking returns a transaction's function that takes some time.
func taking(d time.Duration) func(context.Context, *txn.Tx) error {
	return func(ctx context.Context, _ *txn.Tx) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(d):
			return nil
		}
	}
}

// offer starts transactions at a rate per second, and returns how many succeeded.
func (f *fixture) offer(p *pool, rate, seconds int, work func(context.Context, *txn.Tx) error) int {
	var calls sync.WaitGroup
	var succeeded atomic.Int64
	for range rate * seconds {
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(f.Ctx, 2*time.Second)
			defer cancel()
			if p.Transact(ctx, work) == nil {
				succeeded.Add(1)
			}
		})
		time.Sleep(time.Second / time.Duration(rate))
	}
	calls.Wait()
	return int(succeeded.Load())
}

func TestFunctionsThatHangShedNoOtherTransaction(t *testing.T) {
	run(t, 1, func(f *fixture) {
		p := f.pool()
		var hanging sync.WaitGroup
		defer hanging.Wait()
		hanging.Go(func() { f.offer(p, 5, 15, taking(time.Hour)) })

		time.Sleep(5100 * time.Millisecond)
		f.Equal(8, f.offer(p, 1, 8, taking(0)))
	})
}

// The outage leaves a limit of one call, which the outer transaction takes.
func TestNestedTransactionsRecoverFromAnOutage(t *testing.T) {
	run(t, 1, func(f *fixture) {
		p := f.pool()
		nested := func(ctx context.Context, _ *txn.Tx) error {
			return feature.ErrOf(p.write(ctx, "a", 0, feature.Words("inner")...))
		}

		time.AfterFunc(5*time.Second, txn.HoldOffers(p.Pool))
		f.Greater(f.offer(p, 5, 25, nested), 5*15, "calls succeed within five seconds of the outage")
	})
}

// Without a limit, each function would start just before its deadline.
func TestTooManySlowFunctionsAreShed(t *testing.T) {
	const (
		takes    = 400 * time.Millisecond
		capacity = int(32 * time.Second / takes) // 32 functions run at once
		seconds  = 25
	)
	run(t, 1, func(f *fixture) {
		f.Greater(f.offer(f.pool(), 3*capacity, seconds, taking(takes)), capacity*seconds*6/10)
	})
}

func TestUnavailableCoordinatorHoldsOneCommit(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 5, func(f *fixture) {
		f.Create("everywhere", stele.TopicConfig{Partitions: 1, Replicas: 5})
		p := f.pool()
		f.OK(p.write(f.Ctx, "everywhere", 0, feature.Words("x")...))
		time.Sleep(time.Second)
		f.OK(p.write(f.Ctx, "everywhere", 0, feature.Words("x")...))
		home := p.places[1].Home
		coordinators, err := f.Current().Internals().Meta.TopicByIncarnation(home.Incarnation)
		f.NoError(err)
		var followers []int
		for i := 1; i < 5; i++ {
			if slices.ContainsFunc(f.Node(i).Status().Partitions, func(s stele.PartitionStatus) bool { return s.Group == coordinators.Partitions[home.Index].Group }) {
				followers = append(followers, i)
			}
		}
		f.Len(followers, 2)

		// Commits also need the metadata leader, so it must survive.
		meta := f.Current().Internals().Meta
		f.Until("this node leads the metadata", func() bool {
			for i := range 5 {
				_ = f.Node(i).Internals().Meta.Group().TransferLeadership(f.Ctx, meta.GroupStatus().Replica)
			}
			return meta.GroupStatus().Role.IsLeader()
		})
		f.Kill(followers[0])
		f.Kill(followers[1])

		const calls = 200
		var all sync.WaitGroup
		errs := make([]error, calls)
		for i := range calls {
			ctx := f.Within(5 * time.Second)
			if i == 0 {
				ctx = f.Within(10 * time.Second) // so that the others cannot wait for it
			}
			all.Go(func() { _, errs[i] = p.write(ctx, "everywhere", 0, feature.Words("x")...) })
			time.Sleep(10 * time.Millisecond)
		}
		all.Wait()
		f.Equal(stele.OutcomeUnknown, stele.OutcomeOf(errs[0]))
		f.Error(errs[0])
		f.Len(slices.DeleteFunc(errs, func(err error) bool { return err == nil }), 1, "only its session was open")
	})
}

func TestUnavailableTopicFillsAllCoordinatorsAndHoldsNoOther(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, func(f *fixture) {
		p := f.pool()
		f.OK(p.write(f.Ctx, "a", 0, feature.Words("x")...))
		f.WaitReady(f.Add())
		f.Create("stuck", stele.TopicConfig{Partitions: 8, Replicas: 1})
		var lost uint32
		for f.Leader("stuck", lost) != 3 {
			lost++
		}
		f.Partition(3)

		var stuck, healthy *txn.Tx
		var errs [2]error
		both := func() {
			var took time.Duration
			p.together(
				func() { stuck, errs[0] = p.write(f.Ctx, "stuck", lost, feature.Padded("x", 15<<10)) },
				func() {
					began := time.Now()
					healthy, errs[1] = p.write(f.Ctx, "a", 0, feature.Words("x")...)
					took = time.Since(began)
				})
			f.NoError(errs[1])
			f.Less(took, time.Second, "it does not wait for room")
			f.NoError(healthy.Wait(f.Within(time.Second)))
		}
		both()
		f.NoError(errs[0])
		f.Equal(stuck.Place(), healthy.Place())
		f.Error(stuck.Wait(f.Within(time.Second)))

		p.places = nil
		var all errgroup.Group
		for range 32 {
			all.Go(func() (err error) {
				for err == nil {
					_, err = p.write(f.Ctx, "stuck", lost, feature.Padded("x", 15<<10))
				}
				return err
			})
		}
		f.ErrorIs(all.Wait(), stele.ErrBacklogFull)
		homes, _, _ := p.count()
		f.Equal(16, homes)
		f.LessOrEqual(txn.MostSessions(p.Pool), 32/16, "as many as 32 scattered transactors")
		f.Greater(len(p.places)*15<<10, 15*txnstate.TargetBacklog)

		both()
		f.ErrorIs(errs[0], stele.ErrBacklogFull)
		f.ErrorContains(errs[0], `"stuck"`)
	}, func(cfg *stele.Config) { cfg.NoRebalance = true })
}
