package kv_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

func TestConcurrentGetsOfAClientSeeEarlierWrites(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := feature.Start(t, 3)
		writer := open(t, f.Node(0), kv.Config{})
		reader := open(t, f.Connect(), kv.Config{})

		var callers sync.WaitGroup
		for caller := range 32 {
			callers.Go(func() {
				key := fmt.Sprint("key", caller)
				_, err := reader.Get(f.Ctx, key)
				assert.ErrorIs(t, err, kv.ErrNotFound)

				for round := range 4 {
					value := []byte(strings.Repeat(key, round)) // at first empty
					revision, err := writer.Put(f.Ctx, key, value)
					assert.NoError(t, err)

					got, err := reader.Get(f.Ctx, key)
					assert.NoError(t, err)
					assert.Equal(t, kv.Entry{Key: key, Value: value, Revision: revision}, got)
				}
			})
		}
		callers.Wait()
	})
}

func TestConcurrentGetsMayExceedOneResponse(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := feature.Start(t, 1)
		reader := open(t, f.Connect(), kv.Config{})
		_, err := reader.Put(f.Ctx, "large", make([]byte, kv.MaxValueSize))
		require.NoError(t, err)

		var callers sync.WaitGroup
		for range 16 {
			callers.Go(func() {
				got, err := reader.Get(f.Ctx, "large")
				assert.NoError(t, err)
				assert.Equal(t, kv.MaxValueSize, len(got.Value))
			})
		}
		callers.Wait()
	})
}
