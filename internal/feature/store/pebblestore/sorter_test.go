package pebblestore

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
)

// writeAtRandom makes the same write to w and to model. There are few keys, so that writes collide.
func writeAtRandom(rng *rand.Rand, w Writer, model map[string]string) {
	n := rng.IntN(30)
	key := fmt.Sprintf("k%02d", n)

	switch kind := rng.IntN(100); {
	case kind < 2:
		end := fmt.Sprintf("k%02d", n+5)
		w.DeleteRange([]byte(key), []byte(end))
		maps.DeleteFunc(model, func(k, _ string) bool { return key <= k && k < end })
		return
	case kind < 25:
		w.Delete([]byte(key))
		delete(model, key)
		return
	case kind < 28:
		model[key] = fmt.Sprintf("%*d", maxSortedValue+1, rng.Int())
	case kind < 35:
		model[key] = ""
	default:
		model[key] = fmt.Sprint(rng.Int())
	}

	value := []byte(model[key])
	w.Set([]byte(key), value)
	clear(value) // stores reuse their buffers
}

func TestWritesTakeEffectInTheirOrder(t *testing.T) {
	db := open(t, simfs.New(1))
	defer db.Close()

	rng := rand.New(rand.NewPCG(1, 1))
	model := map[string]string{}
	read := func(r *Reader) (map[string]string, error) {
		all := map[string]string{}
		r.Scan(firstKey, nil, func(key, value []byte) bool { all[string(key)] = string(value); return true })
		return all, nil
	}

	for round := range 200 {
		for range rng.IntN(60) {
			require.NoError(t, db.Write(func(w Writer) { writeAtRandom(rng, w, model) }))
		}

		var got map[string]string
		var err error
		if rng.IntN(2) == 0 {
			got, err = Update(db.DB, func(b *Batch) (map[string]string, error) { return read(&b.Reader) })
		} else {
			require.NoError(t, db.Commit([]byte("position")))
			got, err = View(db.DB, read)
		}
		require.NoError(t, err)
		require.Equal(t, model, got, "round %d", round)
	}
}

func TestRestoreDropsOnlyEarlierWrites(t *testing.T) {
	db := open(t, simfs.New(1))
	defer db.Close()
	empty := db.snapshot(func() {})

	require.NoError(t, db.Write(func(w Writer) { w.Set([]byte("before"), nil) }))
	require.NoError(t, db.Restore(bytes.NewReader(empty)))
	require.NoError(t, db.Write(func(w Writer) { w.Set([]byte("after"), nil) }))
	require.NoError(t, db.Commit([]byte("1")))

	require.Equal(t, map[string]string{"after": "", string(positionKey): "1"}, db.mustContent())
}

func TestWritesReachTheBatchInBoundedSortedRuns(t *testing.T) {
	db := open(t, simfs.New(1))
	defer db.Close()

	// Each write has 1 KiB, and the keys fall.
	const runs = 3
	for i := runs * maxSorted >> 10; i > 0; i-- {
		require.NoError(t, db.Write(func(w Writer) { w.Set(fmt.Appendf(nil, "%04d", i), make([]byte, 1020)) }))
	}

	var previous []byte
	falls := 0
	for r := db.pending().writes.Reader(); len(r) > 0; {
		_, key, _, _, err := r.Next()
		require.NoError(t, err)
		if bytes.Compare(key, previous) < 0 {
			falls++
		}
		previous = key
	}
	require.Equal(t, runs-1, falls)
}
