package main

import (
	"context"
	"strconv"

	"github.com/stelelog/stele/topic/kv"
)

// increment adds 1 to a counter, and returns its new value. Any number of nodes may race.
func increment(ctx context.Context, store *kv.Store, key string) (n int, err error) {
	_, err = store.Modify(ctx, key, func(e kv.Entry) (kv.Op, error) { // again after each conflict
		n, _ = strconv.Atoi(string(e.Value)) // 0 if the key is absent
		n++
		return kv.Put(key, []byte(strconv.Itoa(n))), nil
	})
	return n, err
}
