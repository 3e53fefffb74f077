package kv_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// number reads a key as a number, which is 0 if the key is absent.
func number(ctx context.Context, tx *kv.Tx, key string) int {
	e, _ := tx.Get(ctx, key) // Transact returns any error but ErrNotFound
	n, _ := strconv.Atoi(string(e.Value))
	return n
}

func add(ctx context.Context, tx *kv.Tx, key string, n int) {
	tx.Add(kv.Put(key, fmt.Append(nil, number(ctx, tx, key)+n)))
}

// race lets each caller increment one key up to n times, and returns how many of its calls have met a deadline of 2 s.
// The function of caller i takes 1 ms, and i times slower more, so that the first would always win.
func (s *service) race(callers []user, n int, slower time.Duration) []int {
	done := make([]int, len(callers))
	var running sync.WaitGroup
	for i, caller := range callers {
		running.Go(func() {
			for ; done[i] < n; done[i]++ {
				_, err := caller.Transact(s.Within(2*time.Second), func(ctx context.Context, tx *kv.Tx) error {
					add(ctx, tx, "hot", 1)
					time.Sleep(time.Millisecond + time.Duration(i)*slower)
					return nil
				})
				if err != nil {
					return
				}
			}
		})
	}
	running.Wait()
	return done
}

// hog increments a key without a pause, until the result is called.
func (s *service) hog(key string) (stop func()) {
	ctx, cancel := context.WithCancel(s.Ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			_, _ = s.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error { // it fails only when it is stopped
				add(ctx, tx, key, 1)
				time.Sleep(5 * time.Millisecond)
				return nil
			})
		}
	})
	return func() { cancel(); running.Wait() }
}

func TestATransactionRepeatsAfterAConflict(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.put("a", "1")

		calls := 0
		s.OK(s.store.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
			sum := number(ctx, tx, "a") + number(ctx, tx, "absent")
			if calls++; calls == 1 {
				s.store.put("absent", "2")
			}
			s.Equal(sum, number(ctx, tx, "a")+number(ctx, tx, "absent"), "reads repeat")

			tx.Add(produce("events", fmt.Sprint(sum)), kv.Delete("a"))
			add(ctx, tx, "sum", sum)
			add(ctx, tx, "sum", 10)
			own, _ := tx.Get(ctx, "sum")
			s.NotZero(own.Revision, "0 would mean that it is absent")
			s.ErrorIs(errOf(tx.Get(ctx, "a")), kv.ErrNotFound, "it sees its own ops")
			return nil
		}))

		s.Equal(2, calls)
		s.Equal([]string{"absent=2", "sum=13"}, s.store.all(""))
		s.Equal("3", s.Text("events"))
	})
}

func TestAnErrorCountsOnlyIfItsReadsHeldTogether(t *testing.T) {
	runService(t, 1, func(s *service) {
		errUnbalanced := errors.New("unbalanced")
		moves := 0
		audit := func(ctx context.Context, tx *kv.Tx) error {
			a := number(ctx, tx, "a")
			moves++
			s.store.commit(kv.Put("a", fmt.Append(nil, -moves)), kv.Put("b", fmt.Append(nil, moves)))
			if a+number(ctx, tx, "b") != 0 {
				tx.Add(kv.Put("never", nil))
				return errUnbalanced
			}
			return nil
		}

		// A writer comes between the reads of every attempt.
		revision, err := s.store.Transact(s.Within(time.Second), audit)
		s.NoError(err)
		s.Zero(revision)
		s.Equal(2, moves)

		s.store.put("b", "7")
		_, err = s.store.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
			tx.Add(kv.Put("never", nil))
			return fmt.Errorf("%w by %d", errUnbalanced, number(ctx, tx, "a")+number(ctx, tx, "b"))
		})
		s.EqualError(err, "unbalanced by 5")
		s.Empty(s.store.all("never"))
	})
}

func TestATransactionThatCannotSucceedCommitsNothing(t *testing.T) {
	runService(t, 1, func(s *service) {
		revision := s.store.put("a", "1")
		transact := func(f func(context.Context, *kv.Tx)) error {
			return errOf(s.store.Transact(s.Within(time.Second), func(ctx context.Context, tx *kv.Tx) error {
				tx.Add(kv.Put("b", nil))
				f(ctx, tx)
				return nil
			}))
		}

		s.ErrorAs(transact(func(ctx context.Context, tx *kv.Tx) { number(ctx, tx, "") }), new(*stele.InvalidError), "an ignored error")

		s.Equal(&kv.ConflictError{Key: "a", Actual: revision}, transact(func(ctx context.Context, tx *kv.Tx) {
			number(ctx, tx, "a")
			tx.Add(kv.Put("a", nil).If(0))
		}), "the condition of an op is not tried again")

		s.ErrorContains(transact(func(ctx context.Context, tx *kv.Tx) {
			number(ctx, tx, "a")
			tx.Add(slices.Repeat([]kv.Op{kv.Delete("c")}, kv.MaxOps-1)...)
		}), "reads and ops")

		s.Equal([]string{"a=1"}, s.store.all(""))
	})
}

func TestNoCallerStarvesOnAHotKey(t *testing.T) {
	runService(t, 3, func(s *service) {
		nodes := []*stele.Node{s.Node(0), s.Node(1), s.Node(2), s.Connect()}
		var callers []user
		for i := range 20 {
			callers = append(callers, s.openOn(nodes[i%len(nodes)]))
		}

		defer s.hog("hot")()
		s.Equal(slices.Repeat([]int{3}, len(callers)), s.race(callers, 3, time.Millisecond))
	})
}

func TestASlowCallerGetsPastAQuickOne(t *testing.T) {
	runService(t, 3, func(s *service) {
		slow := s.openOn(s.Connect())
		defer s.hog("hot")()

		for range 10 {
			s.OK(slow.Modify(s.Within(time.Second), "hot", func(kv.Entry) (kv.Op, error) {
				time.Sleep(40 * time.Millisecond)
				return kv.Delete("hot"), nil
			}))
		}
	})
}

func TestTransactionsOfSeveralHotKeysTakeTurns(t *testing.T) {
	runService(t, 1, func(s *service) {
		defer s.hog("a")()
		defer s.hog("b")()

		var running sync.WaitGroup
		for i := range 6 {
			running.Go(func() {
				keys := []string{"a", "b", "a"}[i%2:][:2] // in both orders
				_, err := s.store.Transact(s.Within(2*time.Second), func(ctx context.Context, tx *kv.Tx) error {
					for _, key := range keys {
						add(ctx, tx, key, 1)
						time.Sleep(10 * time.Millisecond)
					}
					return nil
				})
				assert.NoError(s.TB, err)
			})
		}
		running.Wait()
	})
}

func TestACallerInLineHoldsUpOthersOnlyBriefly(t *testing.T) {
	errSoldOut := errors.New("sold out")
	for name, test := range map[string]struct {
		attempt time.Duration
		third   func() error // ends the attempt that has its turn
		atMost  time.Duration
	}{
		"it gives up":    {100 * time.Millisecond, func() error { return errSoldOut }, 10 * time.Millisecond},
		"it hangs":       {0, func() error { time.Sleep(time.Minute); return errSoldOut }, 60 * time.Millisecond},
		"it is too slow": {time.Second, func() error { time.Sleep(time.Minute); return errSoldOut }, 10 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, 1, func(s *service) {
				s.store.put("hot", "") // the first call waits for the local copy to open

				inTurn := make(chan struct{})
				ended := make(chan error)
				go func() {
					calls := 0
					ended <- errOf(s.store.Modify(s.Ctx, "hot", func(kv.Entry) (kv.Op, error) {
						if calls++; calls == 3 {
							close(inTurn)
							return kv.Op{}, test.third()
						}
						time.Sleep(test.attempt)
						return kv.Delete("hot"), errOf(s.store.Put(s.Ctx, "hot", nil))
					}))
				}()

				<-inTurn
				began := time.Now()
				s.OK(s.store.Modify(s.Ctx, "hot", func(kv.Entry) (kv.Op, error) { return kv.Delete("hot"), nil }))
				s.Less(time.Since(began), test.atMost)
				s.Equal(errSoldOut, <-ended)
			})
		})
	}
}

// losing runs a transaction that reads "hot", until ctx ends. Each attempt takes 20 ms, and then calls end.
func (s *service) losing(ctx context.Context, running *sync.WaitGroup, store user, end func(*kv.Tx)) {
	running.Go(func() {
		_, _ = store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error { // the callers judge it by its effects
			number(ctx, tx, "hot")
			time.Sleep(20 * time.Millisecond)
			end(tx)
			return nil
		})
	})
}

// timeModify returns how long a quick change of "hot" takes.
func (s *service) timeModify() time.Duration {
	began := time.Now()
	s.OK(s.store.Modify(s.Ctx, "hot", func(kv.Entry) (kv.Op, error) { return kv.Put("hot", nil), nil }))
	return time.Since(began)
}

func TestACallerThatKeepsLosingToPlainWritesGivesWay(t *testing.T) {
	runService(t, 1, func(s *service) {
		ctx, cancel := context.WithCancel(s.Ctx)
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()

		s.losing(ctx, &running, s.store, func(tx *kv.Tx) {
			_, _ = s.store.Put(ctx, "hot", nil) // it fails only when it is stopped
			tx.Add(kv.Delete("hot"))
		})
		time.Sleep(time.Second)
		s.Less(s.timeModify(), 200*time.Millisecond)
	})
}

func TestTransactionsThatOnlyReadASharedKeyRunTogether(t *testing.T) {
	runService(t, 1, func(s *service) {
		var running sync.WaitGroup
		for i := range 50 {
			s.losing(s.Ctx, &running, s.store, func(tx *kv.Tx) { tx.Add(kv.Put(fmt.Sprint("own/", i), nil)) })
		}

		// Each loses a few times. One at a time, they would then take over a second.
		for range 6 {
			time.Sleep(10 * time.Millisecond)
			s.store.put("hot", "")
		}
		began := time.Now()
		running.Wait()
		s.Less(time.Since(began), 200*time.Millisecond)
		s.Len(s.store.all("own/"), 50)
	})
}

func TestTheCallersOfADeadProcessHoldUpAKeyOnlyOnce(t *testing.T) {
	runService(t, 3, func(s *service) {
		doomed := (s.Leader(s.store.Topic(), 0) + 1) % 3
		s.store = s.openOn(s.Node((doomed + 1) % 3))
		store := s.openOn(s.Node(doomed))

		// A handle's first write needs the metadata, whose leader may be the doomed node.
		s.store.put("hot", "")
		store.put("hot", "")

		var running sync.WaitGroup
		defer running.Wait()
		for range 40 {
			s.losing(s.Ctx, &running, store, func(tx *kv.Tx) { tx.Add(kv.Put("hot", nil)) })
		}

		time.Sleep(200 * time.Millisecond)
		s.Kill(doomed)
		s.Less(s.timeModify(), 300*time.Millisecond)
	})
}

func TestReadsBeyondOneRequestAreVerifiedToo(t *testing.T) {
	runService(t, 1, func(s *service) {
		keys := []string{"a", "b", "c", "d", "e"}
		for _, key := range keys {
			s.store.commit(kv.Put(key, make([]byte, kv.MaxValueSize)))
		}

		calls := 0
		_, err := s.store.Transact(s.Ctx, func(ctx context.Context, tx *kv.Tx) error {
			for _, key := range keys {
				s.OK(tx.Get(ctx, key))
			}
			if calls++; calls == 1 {
				s.store.commit(kv.Put("a", make([]byte, kv.MaxValueSize)))
			}
			return fmt.Errorf("call %d", calls)
		})
		s.EqualError(err, "call 2")
	})
}
