package pebblestore

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
)

func TestRecentReadsNeverOutliveAWrite(t *testing.T) {
	r := newRecentReads(256 << 10)
	store := new(generation)
	stored, reads := "a", 0
	get := func(key string, meanwhile func()) string {
		value, err := r.get(store, []byte(key), func() ([]byte, error) {
			defer meanwhile()
			reads++
			return []byte(key + stored), nil
		})
		require.NoError(t, err)
		return string(value)
	}
	idle := func() {}
	for range 10 {
		require.Equal(t, "ka", get("k", idle))
	}
	require.Equal(t, 1, reads)

	require.NoError(t, store.write(func() error {
		require.Equal(t, "ka", get("k", idle))
		stored = "b"
		require.Equal(t, "kb", get("k", idle), "during a write")
		return nil
	}))
	get("k", func() { require.NoError(t, store.write(func() error { stored = "c"; return nil })) })
	require.Equal(t, "kc", get("k", idle), "after a read that a write overtook")

	for i := range 2 * len(r) {
		require.Equal(t, fmt.Sprint(i, "c"), get(fmt.Sprint(i), idle), "keys that share a slot")
	}
	large, before := string(make([]byte, recentBytes)), reads
	get(large, idle)
	get(large, idle)
	require.Equal(t, before+2, reads)
}

func TestGetFollowsCommitRestoreAndClose(t *testing.T) {
	db := open(t, simfs.New(1))
	get := func() string {
		value, err := db.Get([]byte("k0000"))
		require.NoError(t, err)
		return string(value)
	}
	empty := db.snapshot(func() {})
	require.Empty(t, get())
	db.fill(1, "a")
	require.NoError(t, db.Commit([]byte("1")))
	require.Equal(t, "a", get())
	full := db.snapshot(func() {})
	require.NoError(t, db.Restore(bytes.NewReader(empty)))
	require.Empty(t, get())
	require.NoError(t, db.Restore(bytes.NewReader(full)))
	require.Equal(t, "a", get())
	require.NoError(t, db.Close())
	_, err := db.Get([]byte("k0000"))
	require.ErrorIs(t, err, errClosed)
}

func TestRecentReadsOfAllStoresComeOutOfTheBudget(t *testing.T) {
	const keys = 100
	n := newNode(t, simfs.New(1))
	remembered := map[*recentRead]bool{}
	var all []fixture
	for i := range 30 {
		f := n.open(fmt.Sprint(i))
		defer f.Close()
		all = append(all, f)

		want := fmt.Sprintf("%0400d", i)
		f.fill(keys, want)
		f.commit()
		for key := range keys {
			value, err := f.Get(fmt.Appendf(nil, "k%04d", key))
			require.NoError(t, err)
			require.Equal(t, want, string(value))
		}
	}

	for _, f := range all {
		for i := range f.engine.recent {
			remembered[f.engine.recent[i].Load()] = true
		}
	}
	require.Greater(t, len(remembered), keys)
	require.LessOrEqual(t, int64(len(remembered))*slotBytes+n.memory.cache.MaxSize(), n.memory.budget/6)
}

func TestRecentReadsKeepStoresApart(t *testing.T) {
	oneSlot := newRecentReads(0)
	for _, want := range []string{"a", "b"} {
		value, err := oneSlot.get(new(generation), []byte("k"), func() ([]byte, error) { return []byte(want), nil })
		require.NoError(t, err)
		require.Equal(t, want, string(value))
	}
}
