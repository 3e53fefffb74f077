package kv_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

func TestATxIsSafeForSeveralGoroutines(t *testing.T) {
	runService(t, 1, func(s *service) {
		var kept *kv.Tx
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			kept = tx
			concurrently(100, func(i int) {
				number(ctx, tx, "shared")
				add(ctx, tx, fmt.Sprint("own/", i), 1)
				assert.NoError(s.TB, tx.Add(kv.Add("count", 1)))
				assert.NoError(s.TB, errOf(tx.List(ctx, "none/", kv.ListConfig{})))
			})
			return nil
		}))
		s.Len(s.store.all("own/"), 100)
		s.Equal([]string{"count=100"}, s.store.all("count"))

		s.ErrorIs(kept.Add(kv.Put("late", nil)), stele.ErrTxDone)
		s.ErrorIs(errOf(kept.List(s.Ctx, "", kv.ListConfig{})), stele.ErrTxDone)
	})
}

func TestOutsideLeavesTheTransaction(t *testing.T) {
	runService(t, 1, func(s *service) {
		ops := make([]kv.Op, kv.MaxOps)
		for i := range ops {
			ops[i] = kv.Put(fmt.Sprint("row/", i), nil)
		}
		s.store.commit(ops...)
		export := func(ctx context.Context) error {
			for _, err := range s.store.All(ctx, "row/") {
				if err != nil {
					return err
				}
			}
			return nil
		}
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error { return errors.Join(export(ctx), tx.Add(ops[:1000]...)) }))

		s.store.put("row/more", "")
		s.ErrorContains(s.transact(func(ctx context.Context, _ *kv.Tx) error { return export(ctx) }), "kv.Outside")

		calls := 0
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			calls++
			tx.Add(kv.Put("done", nil))
			s.ErrorIs(errOf(s.store.Get(kv.Outside(ctx), "done")), kv.ErrNotFound)
			return errors.Join(export(kv.Outside(ctx)), s.store.Delete(kv.Outside(ctx), "row/1"))
		}))
		s.Equal(1, calls)
	})
}

func TestATransactionSeesItsAdditions(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.put("n", "10")

		// Only an addition that is read can conflict.
		for _, reads := range []bool{false, true} {
			var sum int64
			calls := 0
			s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
				tx.Add(kv.Add("n", 1), kv.Add("n", 1).Into(&sum))
				if reads {
					s.Equal(112+100*calls+2, number(ctx, tx, "n"))
				}
				if calls++; calls == 1 {
					s.store.commit(kv.Add("n", 100))
				}
				return nil
			}))
			s.Equal(reads, calls == 2)
			s.Equal([]string{fmt.Sprint("n=", sum)}, s.store.all("n"))
		}

		err := s.transact(func(ctx context.Context, tx *kv.Tx) error {
			tx.Add(kv.Add("n", -1000).AtLeast(0))
			s.ErrorIs(errOf(tx.Get(ctx, "n")), kv.ErrBelowBound)
			return nil
		})
		s.Equal(&kv.AddError{Key: "n", Value: 214, Err: kv.ErrBelowBound}, err)
	})
}

// Each transaction mixes reads and writes. Its reads must agree with a map, and it must be repeated exactly if another
// writer changes a key that it has read, or one in a range that a page has covered.
func TestTransactionsAgreeWithAModel(t *testing.T) {
	runService(t, 1, func(s *service) {
		keys := strings.Fields("a/1 a/2 a/3 a/4 a/5 a/6 b/1 b/2")
		rng := rand.New(rand.NewPCG(1, 0))
		pick := func() string { return keys[rng.IntN(len(keys))] }
		errStop := errors.New("stop")

		stored := map[string]int{}
		repeated := 0
		for range 600 {
			m := txModel{service: s, view: maps.Clone(stored), replaced: map[string]bool{}, depends: map[string]bool{}}
			disturbed, deletes := pick(), rng.IntN(2) == 0
			_, existed := stored[disturbed]

			calls := 0
			err := s.transact(func(ctx context.Context, tx *kv.Tx) error {
				if calls++; calls > 1 {
					return errStop
				}
				for range 1 + rng.IntN(6) {
					m.step(ctx, tx, rng, keys)
				}

				if deletes {
					s.store.commit(kv.Delete(disturbed))
				} else {
					s.store.put(disturbed, fmt.Sprint(stored[disturbed]))
				}
				return tx.Add(kv.Check("never", 0))
			})

			conflicts := m.depends[disturbed] && (existed || !deletes)
			s.Equal(conflicts, err == errStop, "%v; %s changes after %v", err, disturbed, m.story)
			if conflicts {
				repeated++
			}

			clear(stored)
			for _, pair := range s.store.all("") {
				key, value, _ := strings.Cut(pair, "=")
				stored[key], _ = strconv.Atoi(value) // all values are numbers
			}
		}
		s.Greater(min(repeated, 600-repeated), 100)
	})
}

// A txModel is what a transaction should see, and on which keys it depends.
type txModel struct {
	*service
	view     map[string]int
	replaced map[string]bool
	depends  map[string]bool
	story    []string
}

func (m *txModel) step(ctx context.Context, tx *kv.Tx, rng *rand.Rand, keys []string) {
	key := keys[rng.IntN(len(keys))]
	kind := []string{"put", "delete", "add", "get", "list", "list"}[rng.IntN(6)]
	m.story = append(m.story, kind+" "+key)

	switch kind {
	case "put":
		tx.Add(kv.Put(key, []byte("7")))
		m.view[key] = 7
		m.replaced[key] = true
	case "delete":
		tx.Add(kv.Delete(key))
		delete(m.view, key)
		m.replaced[key] = true
	case "add":
		tx.Add(kv.Add(key, 1))
		m.view[key]++
	case "get":
		entries, err := tx.GetMany(ctx, key, keys[0], key)
		m.NoError(err)
		for i, key := range []string{key, keys[0], key} {
			m.Equal(key, entries[i].Key)
			m.checkEntry(entries[i], false)
			m.depends[key] = m.depends[key] || !m.replaced[key]
		}
	default:
		cfg := kv.ListConfig{Reverse: rng.IntN(2) == 0, KeysOnly: rng.IntN(3) == 0, Limit: rng.IntN(4)}
		cfg.After = []string{"", key}[rng.IntN(2)]
		m.list(ctx, tx, []string{"", "a/"}[rng.IntN(2)], cfg, slices.Clone(keys))
	}
}

func (m *txModel) list(ctx context.Context, tx *kv.Tx, prefix string, cfg kv.ListConfig, keys []string) {
	m.story = append(m.story, fmt.Sprintf("%q %+v", prefix, cfg))
	page, err := tx.List(ctx, prefix, cfg)
	m.NoError(err)

	if cfg.Reverse {
		slices.Reverse(keys)
	}
	keys = keys[slices.Index(keys, cfg.After)+1:]
	if page.Next != "" {
		m.Len(page.Entries, cfg.Limit)
		m.Equal(page.Next, page.Entries[cfg.Limit-1].Key)
		keys = keys[:slices.Index(keys, page.Next)+1]
	}

	var want, got []string
	for _, key := range slices.DeleteFunc(keys, func(key string) bool { return !strings.HasPrefix(key, prefix) }) {
		m.depends[key] = true
		if _, exists := m.view[key]; exists {
			want = append(want, key)
		}
	}
	for _, e := range page.Entries {
		got = append(got, e.Key)
		m.checkEntry(e, cfg.KeysOnly)
	}
	m.Equal(want, got, m.story)
	m.True(cfg.Limit == 0 || len(got) <= cfg.Limit)
}

func (m *txModel) checkEntry(e kv.Entry, keysOnly bool) {
	n, exists := m.view[e.Key]
	m.Equal(exists, e.Revision != 0, m.story)
	if exists && !keysOnly {
		m.Equal(fmt.Sprint(n), string(e.Value), m.story)
	} else {
		m.Nil(e.Value, m.story)
	}
}

func TestAListingPassesAPageOfDeletedKeys(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.commit(kv.Put("a", make([]byte, kv.MaxValueSize)), kv.Put("b", nil))
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			tx.Add(kv.Delete("a"))
			page, err := tx.List(ctx, "", kv.ListConfig{})
			s.Len(page.Entries, 1)
			return err
		}))
	})
}

func TestAListedKeyThatExpiresRepeatsTheTransaction(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.store.commit(kv.Put("hold/a", nil).WithTTL(time.Second), kv.Put("hold/b", nil).WithTTL(time.Hour))

		var seen []int
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			page, err := tx.List(ctx, "hold/", kv.ListConfig{})
			s.NotZero(page.Entries[0].Expires)
			seen = append(seen, len(page.Entries))
			time.Sleep(2 * time.Second)
			return errors.Join(err, tx.Add(kv.Put("done", nil)))
		}))
		s.Equal([]int{2, 1}, seen)
	})
}

func TestAnErrorCountsOnlyIfItsRangesHeldTogether(t *testing.T) {
	runService(t, 1, func(s *service) {
		calls := 0
		audit := func(ctx context.Context, tx *kv.Tx) error {
			page, _ := tx.List(ctx, "row/", kv.ListConfig{}) // an error fails the transaction
			calls++
			s.store.commit(kv.Put(fmt.Sprint("row/", calls), nil), kv.Add("rows", 1))
			if off := number(ctx, tx, "rows") - len(page.Entries); off != 0 {
				return fmt.Errorf("off by %d", off)
			}
			return nil
		}

		// A writer comes between the reads of every run.
		s.NoError(s.transact(audit))
		s.Equal(2, calls)

		s.store.commit(kv.Add("rows", 5))
		s.EqualError(s.transact(audit), "off by 5")
	})
}

func TestTransactionsThatListTakeTurns(t *testing.T) {
	runService(t, 1, func(s *service) {
		for name, read := range map[string]func(context.Context, *kv.Tx) error{
			"List":    func(ctx context.Context, tx *kv.Tx) error { return errOf(tx.List(ctx, "hot/", kv.ListConfig{})) },
			"GetMany": func(ctx context.Context, tx *kv.Tx) error { return errOf(tx.GetMany(ctx, "cold", "hot/1")) },
		} {
			taking := func(d time.Duration) error {
				return errOf(s.store.Transact(s.Within(time.Second), func(ctx context.Context, tx *kv.Tx) error {
					err := read(ctx, tx)
					time.Sleep(d)
					return errors.Join(err, tx.Add(kv.Put("hot/1", nil)))
				}))
			}

			slow := make(chan error, 1)
			go func() { slow <- taking(42 * time.Millisecond) }()
			for len(slow) == 0 {
				s.NoError(taking(5 * time.Millisecond))
			}
			s.NoError(<-slow, name)
		}
	})
}

func TestListingsDoNotJoinBelowVersion13(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.NoError(s.transact(func(ctx context.Context, tx *kv.Tx) error {
			tx.Add(kv.Put("a", nil))
			page, err := s.store.List(ctx, "", kv.ListConfig{})
			s.Empty(page.Entries)
			return errors.Join(err, errOf(s.store.Get(ctx, "a")), errOf(tx.GetMany(ctx, "b", "c")))
		}))

		err := s.transact(func(ctx context.Context, tx *kv.Tx) error { return errOf(tx.List(ctx, "", kv.ListConfig{})) })
		s.ErrorAs(err, new(*stele.ClusterVersionError))
	}, atVersion12)
}
