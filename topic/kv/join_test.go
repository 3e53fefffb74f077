package kv_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// transact runs a transaction that has ten seconds.
func (s *service) transact(f func(context.Context, *kv.Tx) error) error {
	return errOf(s.store.Transact(s.Within(10*time.Second), f))
}

// concurrently calls f with 0 to n-1 at once, and waits for the calls.
func concurrently(n int, f func(i int)) {
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { f(i) })
	}
	running.Wait()
}

func TestTheStoresReadsJoinItsTransaction(t *testing.T) {
	runService(t, 1, func(s *service) {
		other := s.openOn(s.Connect())
		for name, read := range map[string]func(ctx context.Context, key string) kv.Entry{
			"Get": func(ctx context.Context, key string) kv.Entry {
				e, _ := s.store.Get(ctx, key) // it may be absent
				return e
			},
			"GetMany through another node": func(ctx context.Context, key string) kv.Entry {
				entries, _, err := other.GetMany(ctx, key)
				assert.NoError(s.TB, err)
				return entries[0]
			},
		} {
			concurrently(10, func(int) {
				assert.NoError(s.TB, s.transact(func(ctx context.Context, tx *kv.Tx) error {
					n, _ := strconv.Atoi(string(read(ctx, name).Value))
					time.Sleep(time.Millisecond)
					tx.Add(kv.Put(name, fmt.Append(nil, n+1)))
					assert.Equal(s.TB, fmt.Sprint(n+1), string(read(ctx, name).Value), "it sees its own write")
					return nil
				}))
			})
			s.Contains(s.store.all(name), name+"=10")
		}
	})
}

func TestTheStoresListingsJoinItsTransaction(t *testing.T) {
	runService(t, 1, func(s *service) {
		for name, count := range map[string]func(ctx context.Context, prefix string) int{
			"List/": func(ctx context.Context, prefix string) int {
				page, _ := s.store.List(ctx, prefix, kv.ListConfig{KeysOnly: true}) // an error fails the transaction
				return len(page.Entries)
			},
			"All/": func(ctx context.Context, prefix string) (n int) {
				for range s.store.All(ctx, prefix) {
					n++
				}
				return n
			},
		} {
			concurrently(21, func(i int) {
				assert.NoError(s.TB, s.transact(func(ctx context.Context, tx *kv.Tx) error {
					if count(ctx, name) < 5 {
						time.Sleep(time.Millisecond)
						tx.Add(kv.Put(fmt.Sprint(name, i), nil))
					}
					return nil
				}))
			})
			s.Len(s.store.all(name), 5)
		}
	})
}

func TestTheStoresWritesAreRefusedInItsTransaction(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.put("a", "1")
		for name, write := range map[string]func(context.Context) error{
			"Put":          func(ctx context.Context) error { return errOf(s.store.Put(ctx, "a", nil)) },
			"another key":  func(ctx context.Context) error { return errOf(s.store.Create(ctx, "c", nil)) },
			"a record":     func(ctx context.Context) error { return errOf(s.store.Commit(ctx, produce("events", "1"))) },
			"DeletePrefix": func(ctx context.Context) error { return errOf(s.store.DeletePrefix(ctx, "")) },
			"Modify": func(ctx context.Context) error {
				return errOf(s.store.Modify(ctx, "a", func(kv.Entry) (kv.Op, error) { return kv.Delete("a"), nil }))
			},
			"a timer": func(ctx context.Context) error {
				return s.store.Scheduler().Add(ctx, schedule.Item{Topic: "events"})
			},
		} {
			calls := 0
			err := s.transact(func(ctx context.Context, tx *kv.Tx) error {
				calls++
				add(ctx, tx, "a", 1)
				s.ErrorContains(write(ctx), "Tx.Add", name)
				return nil
			})
			s.ErrorAs(err, new(*stele.InvalidError), "%s: the function has ignored the error", name)
			s.Equal(1, calls, name)
		}
		s.Equal([]string{"a=1"}, s.store.all(""))
		s.Empty(s.Text("events"))
	})
}

func TestOnlyTheSameStoreJoinsAndOnlyWhileTheFunctionRuns(t *testing.T) {
	runService(t, 1, func(s *service) {
		sibling, err := kv.Open(s.Ctx, s.Current(), "sibling", kv.Config{})
		s.NoError(err)
		namesake := s.openOn(feature.Start(s.TB, 1).Node(0))
		before := s.store.put("watched", "1")
		s.store.put("watched", "2")

		var kept context.Context
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			kept = ctx
			tx.Add(kv.Put("a", nil), kv.Put("watched", []byte("3")))
			for _, other := range []*kv.Store{sibling, namesake.Store} {
				s.ErrorIs(errOf(other.Get(ctx, "a")), kv.ErrNotFound)
				s.OK(other.Put(ctx, "b", nil))
			}

			expect(s.TB.(*testing.T), pull(s.TB.(*testing.T), s.store.Watch(ctx, "watched", before)), "watched=2")
			for change, err := range s.store.Follow(ctx, "watched") {
				s.NoError(err)
				s.Equal("2", string(change.Events[0].Value))
				break
			}
			return nil
		}))

		s.OK(s.store.Put(kept, "a", []byte("later")))
		e, err := s.store.Get(kept, "a")
		s.NoError(err)
		s.Equal("later", string(e.Value))
	})
}

func TestAStoreJoinsThroughTheTransactionOfAnother(t *testing.T) {
	runService(t, 1, func(s *service) {
		sibling, err := kv.Open(s.Ctx, s.Current(), "sibling", kv.Config{})
		s.NoError(err)

		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			tx.Add(kv.Put("a", nil))
			return errOf(sibling.Transact(ctx, func(ctx context.Context, _ *kv.Tx) error { return errOf(s.store.Get(ctx, "a")) }))
		}))
	})
}

func TestAUniqueKeyIsCreatedOnce(t *testing.T) {
	runService(t, 1, func(s *service) {
		claim := func(user string) kv.Op { return kv.Put("by-email/x", []byte(user)).If(0) }

		err := s.transact(func(_ context.Context, tx *kv.Tx) error {
			tx.Add(claim("ann"))
			tx.Add(claim("bob"))
			return nil
		})
		s.ErrorIs(err, kv.ErrExists)
		s.ErrorAs(errOf(s.store.Commit(s.Ctx, claim("ann"), claim("bob"))), new(*stele.InvalidError))
		s.Empty(s.store.all(""))

		// An address that the transaction has released is free.
		s.store.commit(claim("ann"))
		s.NoError(s.transact(func(_ context.Context, tx *kv.Tx) error {
			tx.Add(kv.Delete("by-email/x"), claim("bob"))
			return nil
		}))
		s.Equal([]string{"by-email/x=bob"}, s.store.all(""))
	})
}

func TestOtherConditionsHoldBeforeTheCommit(t *testing.T) {
	runService(t, 1, func(s *service) {
		for _, commit := range []func(...kv.Op) error{
			func(ops ...kv.Op) error { return errOf(s.store.Commit(s.Ctx, ops...)) },
			func(ops ...kv.Op) error {
				return s.transact(func(_ context.Context, tx *kv.Tx) error { tx.Add(ops...); return nil })
			},
		} {
			s.OK(s.store.DeletePrefix(s.Ctx, ""))
			s.NoError(commit(kv.Check("a", 0), kv.Put("a", nil).If(0), kv.Check("a", 0)))
			s.NoError(commit(kv.Put("b", nil).If(0), kv.Delete("b"), kv.Put("b", nil).If(0)))
			s.ErrorIs(commit(kv.Delete("a"), kv.Check("a", 0)), kv.ErrExists)

			revision := s.store.put("c", "")
			s.NoError(commit(kv.Put("c", nil).If(revision), kv.Put("c", nil).If(revision)))
			s.ErrorIs(commit(kv.Put("c", nil), kv.Put("c", nil).If(revision)), kv.ErrConflict)
		}
	})
}

func TestATxRefusesUseAfterItsFunction(t *testing.T) {
	runService(t, 1, func(s *service) {
		var kept *kv.Tx
		s.NoError(s.transact(func(_ context.Context, tx *kv.Tx) error {
			kept = tx
			return nil
		}))
		s.ErrorIs(errOf(kept.Get(s.Ctx, "a")), stele.ErrTxDone)
	})
}

func TestATransactionIsRefusedAtTheOpThatPassesALimit(t *testing.T) {
	runService(t, 1, func(s *service) {
		// The read after the refused op tells the function.
		roundsUntilRefused := func(round func(ctx context.Context, tx *kv.Tx, key string)) (rounds int) {
			s.ErrorAs(s.transact(func(ctx context.Context, tx *kv.Tx) error {
				for rounds = 1; rounds < 700; rounds++ {
					round(ctx, tx, fmt.Sprint(rounds))
					if _, err := tx.Get(ctx, fmt.Sprint(rounds)); err != nil && !errors.Is(err, kv.ErrNotFound) {
						break
					}
				}
				return nil
			}), new(*stele.InvalidError))
			return rounds
		}

		value := make([]byte, kv.MaxCommitSize/64)
		s.Equal(64, roundsUntilRefused(func(_ context.Context, tx *kv.Tx, key string) { tx.Add(kv.Put(key, value)) }))
		s.Equal(kv.MaxOps/2+1, roundsUntilRefused(func(ctx context.Context, tx *kv.Tx, key string) { add(ctx, tx, key, 1) }))
		s.Empty(s.store.all(""))
	})
}

func TestATransactionMayReachItsLimits(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			for i := range kv.MaxOps / 2 {
				add(ctx, tx, fmt.Sprint(i), 1)
			}
			return nil
		}))

		sum := 0
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			for i := range kv.MaxOps + 1 {
				sum += number(ctx, tx, fmt.Sprint(i))
			}
			return nil
		}), "without ops, it needs no commit")
		s.Equal(kv.MaxOps/2, sum)
	})
}
