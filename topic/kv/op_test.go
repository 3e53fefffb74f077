package kv_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
)

func TestPutCopiesItsValue(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		store, err := kv.Open(f.Ctx, f.Current(), "settings", kv.Config{})
		require.NoError(f, err)

		var ops []kv.Op
		buffer := make([]byte, 0, 16)
		for i := range 3 {
			ops = append(ops, kv.Put(fmt.Sprint(i), fmt.Append(buffer, "value ", i)))
		}
		f.OK(store.Commit(f.Ctx, ops...))

		for i := range ops {
			entry, err := store.Get(f.Ctx, fmt.Sprint(i))
			require.NoError(f, err)
			require.Equal(f, fmt.Sprint("value ", i), string(entry.Value))
		}
	})
}
