package main

import (
	"context"
	"errors"
	"strconv"

	"github.com/stelelog/stele/topic/kv"
)

// increment adds 1 to a counter, and returns its new value. Any number of nodes may race.
func increment(ctx context.Context, store *kv.Store, key string) (int, error) {
	for {
		e, err := store.Get(ctx, key)
		if err != nil && !errors.Is(err, kv.ErrNotFound) {
			return 0, err
		}
		n, _ := strconv.Atoi(string(e.Value)) // an absent key has the value 0 and revision 0
		_, err = store.Update(ctx, key, []byte(strconv.Itoa(n+1)), e.Revision)
		if !errors.Is(err, kv.ErrConflict) {
			return n + 1, err
		}
	}
}
