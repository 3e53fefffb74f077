package main

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

// poolBytes is the size of a valuePool. It exceeds any block or chunk that a subject compresses.
const poolBytes = 16 << 20

// A valuePool has windows of one random buffer. The few values of a load would make a large store compress.
type valuePool []byte

func newValuePool(size int) valuePool { return randomValues(poolBytes+size, 1)[0] }

func (p valuePool) value(i int) []byte {
	size := len(p) - poolBytes
	return p[i*size%poolBytes:][:size]
}

// A filledStore has the keys key(i), for each i below the cell's Keys.
type filledStore struct {
	Keys
	valuePool
	revisions []uint64
	key       func(i int) string
}

// fillKeys opens the subject's store, and writes each key once, unless an earlier run has.
func (r *run) fillKeys(ctx context.Context) (*filledStore, error) {
	if r.filled != nil {
		return r.filled, nil
	}

	keys, err := r.openKeys(ctx)
	if err != nil {
		return nil, err
	}
	s := &filledStore{keys, newValuePool(r.ValueSize), make([]uint64, r.Keys), scattered}
	if r.Mode == "rebuild" { // its stores are larger, and fill faster in key order
		s.key = func(i int) string { return fmt.Sprintf("%016x", uint64(i)*(math.MaxUint64/uint64(r.Keys))) }
	}

	start := time.Now()
	step := min(max(256<<10/r.ValueSize, 1), 250)
	err = inBatches(r.Keys, func(from, to int) (err error) {
		for ; from < to && err == nil; from += step {
			var pairs []keyValue
			for i := from; i < min(from+step, to); i++ {
				pairs = append(pairs, keyValue{s.key(i), s.value(i), &s.revisions[i]})
			}
			err = retry(ctx, time.Minute, func(ctx context.Context) error { return keys.PutAll(ctx, pairs) })
		}
		return err
	})
	r.Extra["fill_s"] = time.Since(start).Seconds()
	if err == nil {
		r.filled = s
	}
	return s, err
}

// rewrite puts a key again. Its value stays the same, so that later reads can check it.
func (s *filledStore) rewrite(ctx context.Context, k int) error {
	_, err := s.Put(ctx, s.key(k), s.value(k))
	return err
}

// overwriteFilled measures writes of random keys in a filled store. Each writer has its own share of them.
func (r *run) overwriteFilled(ctx context.Context, swap bool) error {
	each := r.Keys / r.callers()
	if each == 0 {
		return atLeast("keys", r.Keys, r.callers())
	}
	s, err := r.fillKeys(ctx)
	if err != nil {
		return err
	}

	if swap {
		return r.blocking(ctx, "Swap", func(writer, _ int, _ []byte) (err error) {
			k := writer*each + rand.N(each)
			s.revisions[k], err = s.Swap(ctx, s.key(k), s.value(k), s.revisions[k])
			return err
		})
	}
	return r.blocking(ctx, "Put", func(writer, _ int, _ []byte) error {
		return s.rewrite(ctx, writer*each+rand.N(each))
	})
}

// readFilled measures reads of random keys in a filled store, with the cell's share of writes among them.
func (r *run) readFilled(ctx context.Context) error {
	s, err := r.fillKeys(ctx)
	if err != nil {
		return err
	}
	if _, err := s.Get(ctx, s.key(0)); err != nil {
		return err // the subject may have no such read
	}

	return r.blocking(ctx, "Get", func(int, int, []byte) error {
		k := rand.N(r.Keys)
		if rand.N(100) < r.Writes {
			return s.rewrite(ctx, k)
		}

		value, err := s.Get(ctx, s.key(k))
		if err == nil && !bytes.Equal(value, s.value(k)) {
			err = fmt.Errorf("%s has the wrong value", s.key(k))
		}
		return err
	})
}
