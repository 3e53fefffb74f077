package pebblestore

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
)

// list returns up to limit keys of a range.
func list(r *Reader, first, end string, limit int) (keys []string) {
	r.Scan([]byte(first), []byte(end), func(key, _ []byte) bool {
		keys = append(keys, string(key))
		return len(keys) < limit
	})
	return keys
}

// list returns committed keys, and the steps that it took to find them.
func (f fixture) list(first, end string, limit int) (keys []string, steps int) {
	steps, err := View(f.DB, func(r *Reader) (int, error) {
		keys = list(r, first, end, limit)
		return r.steps, nil
	})
	assert.NoError(f.t, err)
	return keys, steps
}

// listBack is like list, from the last key.
func (f fixture) listBack(first, end string, limit int) (keys []string, steps int) {
	steps, err := View(f.DB, func(r *Reader) (int, error) {
		r.ScanBack([]byte(first), []byte(end), func(key, _ []byte) bool {
			keys = append(keys, string(key))
			return len(keys) < limit
		})
		return r.steps, nil
	})
	assert.NoError(f.t, err)
	return keys, steps
}

func (f fixture) change(set, remove []string) {
	require.NoError(f.t, f.Write(func(w Writer) {
		for _, key := range remove {
			w.Delete([]byte(key))
		}
		for _, key := range set {
			w.Set([]byte(key), nil)
		}
	}))
}

func (f fixture) commit() { require.NoError(f.t, f.Commit([]byte{1})) }

func numbered(prefix string, from, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprintf("%s%06d", prefix, from+i))
	}
	return keys
}

func TestListingAndDeletingCostsTheSameForEachKey(t *testing.T) {
	for name, pattern := range map[string]struct {
		backlog func(n int) []string
		arrive  func(round int) []string
	}{
		"backlog": {func(n int) []string { return numbered("k", 0, n) }, func(int) []string { return nil }},
		"queue":   {func(int) []string { return nil }, func(round int) []string { return numbered("k", 100*round, 100) }},
		"urgent":  {func(n int) []string { return numbered("k", 0, n) }, func(round int) []string { return numbered("b", 10*round, 10) }},
	} {
		stepsPerKey := func(n int) (steps int) {
			env, f := envOf(t, simfs.New(1), "db")
			var err error
			f.DB, err = Open(env, NewMemory(1<<30)) // no compaction helps
			require.NoError(t, err)
			defer f.Close()
			f.change(pattern.backlog(n), nil)
			for round := range n / 100 {
				f.change(pattern.arrive(round), nil)
				f.commit()
				keys, walked := f.list("a", "z", 100)
				require.Len(t, keys, 100)
				f.change(nil, keys)
				steps += walked
			}
			return steps / n
		}
		small, large := stepsPerKey(2000), stepsPerKey(20_000)
		require.LessOrEqual(t, large, 2*small, name)
		require.Less(t, large, 12, name)
	}
}

func TestAScanSkipsTheOldVersionsOfAKey(t *testing.T) {
	f := open(t, simfs.New(1))
	defer f.Close()

	// Each key but the last is a prefix of the next, which is the closest that two keys can be.
	all := []string{"k", "k\x00", "k\x00\x00", "l"}
	for range 300 {
		f.change(all, nil)
		f.commit()
	}

	keys, steps := f.list("a", "z", 10)
	require.Equal(t, all, keys)
	require.LessOrEqual(t, steps, seekSteps+2*len(all))

	// A batch has versions of its own.
	f.change(all, nil)
	f.change(all, all[1:2])
	f.change(nil, all[2:3])
	keys, err := Update(f.DB, func(b *Batch) ([]string, error) { return list(&b.Reader, "a", "z", 10), nil })
	require.NoError(t, err)
	require.Equal(t, []string{"k", "k\x00", "l"}, keys)
}

func TestABackwardScanWalksDeletedKeysAndOldVersionsOnce(t *testing.T) {
	env, f := envOf(t, simfs.New(1), "db")
	var err error
	f.DB, err = Open(env, NewMemory(1<<30)) // no flush helps
	require.NoError(t, err)
	defer f.Close()

	live := []string{"k", "k\x00", "l", "n"}
	deleted := slices.Concat(numbered("b", 0, 500), numbered("m", 0, 500), numbered("x", 0, 500))
	f.change(deleted, nil)
	f.change(nil, deleted)
	for range 200 {
		f.change(live[1:], nil)
		f.commit()
	}
	f.change(live[:1], nil)
	f.commit()
	slices.Reverse(live)

	keys, steps := f.listBack("a", "z", 10)
	require.Equal(t, live, keys)
	require.Greater(t, steps, len(deleted))

	for round := range 3 {
		keys, steps = f.listBack("a", "z", 10)
		require.Equal(t, live, keys)
		require.Less(t, steps, minGap, "round %d", round)

		f.change(live, nil)
		f.commit()
	}
}

func TestGapsHideNoKey(t *testing.T) {
	f, rng := open(t, simfs.New(1)), rand.New(rand.NewPCG(1, 1))
	defer f.Close()
	committed, pending, used := map[string]bool{}, map[string]bool{}, 0
	within := func(all map[string]bool, first, end string) []string {
		return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(key string) bool { return key < first || key >= end })
	}
	for range 400 {
		run := numbered("k", rng.IntN(3000), 1+rng.IntN(400))
		first, end := run[0], run[len(run)-1]+"\x00"
		switch rng.IntN(6) {
		case 0:
			run = []string{run[0], run[0] + "\x00", run[len(run)/2]}
			f.change(run, nil)
			for _, key := range run {
				pending[key] = true
			}
		case 1:
			f.change(run, nil)
			f.change(nil, run)
			for _, key := range run {
				delete(pending, key)
			}
		case 2:
			f.commit()
			committed = maps.Clone(pending)
		case 3:
			first, end = "a", "z"
		}
		keys, _ := f.listBack(first, end, 10_000)
		slices.Reverse(keys)
		require.Equal(t, fmt.Sprint(within(committed, first, end)), fmt.Sprint(keys))
		keys, _ = f.list(first, end, 10_000)
		require.Equal(t, fmt.Sprint(within(committed, first, end)), fmt.Sprint(keys))
		keys, err := Update(f.DB, func(b *Batch) ([]string, error) { return list(&b.Reader, first, end, 10_000), nil })
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(within(pending, first, end)), fmt.Sprint(keys))
		used = max(used, len(f.gaps.pending))
	}
	require.Greater(t, used, 5)

	other := open(t, simfs.New(2))
	defer other.Close()
	other.change(numbered("k", 0, 3000), nil)
	other.commit()
	source, err := other.Snapshot()
	require.NoError(t, err)
	defer source.(snapshot).Close()
	var state bytes.Buffer
	_, err = source.WriteTo(&state)
	require.NoError(t, err)
	require.NoError(t, f.Restore(&state))
	f.commit()
	keys, _ := f.list("a", "z", 10_000)
	require.Len(t, keys, 3000)
}

func TestAViewSeesAKeyThatMovesThroughGaps(t *testing.T) {
	f := open(t, simfs.New(1))
	defer f.Close()
	all := numbered("k", 0, 1000)
	f.change(all[:1], all)
	f.commit()
	var viewers sync.WaitGroup
	var done atomic.Bool
	for range 2 {
		viewers.Go(func() {
			for !done.Load() {
				keys, _ := f.list("a", "z", 10)
				assert.Len(t, keys, 1)
			}
		})
	}
	for i := range 1000 {
		f.change([]string{all[(i+1)*377%1000]}, []string{all[i*377%1000]})
		f.commit()
	}
	done.Store(true)
	viewers.Wait()
}

func TestAStoreWithoutWritesWalksAGapOnce(t *testing.T) {
	f := open(t, simfs.New(1))
	defer f.Close()
	all := numbered("k", 0, 1000)
	f.change(all[500:501], all)
	f.commit()

	_, steps := f.list("a", "z", 10)
	require.Greater(t, steps, len(all))
	keys, steps := f.list("a", "z", 10)
	require.Equal(t, all[500:501], keys)
	require.Less(t, steps, minGap)

	for len(f.gaps.hints) > 0 { // as if there had been too many
		<-f.gaps.hints
	}
	f.change(all[501:502], nil)
	f.commit()
	keys, _ = f.list("a", "z", 10)
	require.Equal(t, all[500:502], keys)
}

func TestAViewThatACommitOvertookSharesNoGap(t *testing.T) {
	f := open(t, simfs.New(1))
	defer f.Close()
	all := numbered("k", 0, 1000)
	f.change(nil, all)
	f.commit()

	f.change(all[500:501], nil)
	keys, err := View(f.DB, func(r *Reader) ([]string, error) {
		err := f.Commit([]byte{2})
		return list(r, "a", "z", 10), err
	})
	require.NoError(t, err)
	require.Empty(t, keys)

	keys, _ = f.list("a", "z", 10)
	require.Equal(t, all[500:501], keys)
}
