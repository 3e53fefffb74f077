package bucket

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// A Store is an archive.Store.
type Store interface {
	Create(ctx context.Context, key string, data []byte) error
	Get(ctx context.Context, key string) ([]byte, error)
	List(ctx context.Context, prefix string) iter.Seq2[string, error]
	Delete(ctx context.Context, key string) error
}

// Check tests an empty store against the contract of archive.Store, with objects of up to size bytes.
func Check(t *testing.T, s Store, size int) {
	ctx := t.Context()
	list := func(prefix string) (keys []string) {
		for key, err := range s.List(ctx, prefix) {
			require.NoError(t, err)
			keys = append(keys, key)
		}
		return keys
	}
	require.Empty(t, list("h/points/"))
	_, err := s.Get(ctx, "h/points/1")
	require.ErrorIs(t, err, fs.ErrNotExist)

	for _, size := range []int{1, size} {
		key := fmt.Sprint("h/points/", size)
		errs := make([]error, 4)
		var racing sync.WaitGroup
		for i := range errs {
			racing.Go(func() { errs[i] = s.Create(ctx, key, bytes.Repeat([]byte{byte(i)}, size)) })
		}
		racing.Wait()
		data, err := s.Get(ctx, key)
		require.NoError(t, err)
		require.True(t, bytes.Equal(data, bytes.Repeat(data[:1], size)), "the object is whole")
		for i, err := range errs {
			require.Equal(t, i == int(data[0]), err == nil, "exactly the writer of the object succeeds: %v", errs)
		}
		require.ErrorIs(t, s.Create(ctx, key, []byte("other")), fs.ErrExist)
	}
	require.NoError(t, s.Create(ctx, "h/point-parts/1", []byte("x")))
	require.ElementsMatch(t, []string{"h/points/1", fmt.Sprint("h/points/", size)}, list("h/points/"))

	require.NoError(t, s.Delete(ctx, "h/point-parts/1"))
	require.Empty(t, list("h/point-parts/"))
	err = s.Delete(ctx, "h/point-parts/1")
	require.True(t, err == nil || errors.Is(err, fs.ErrNotExist), "%v", err)
	require.NoError(t, s.Create(ctx, "h/point-parts/1", []byte("again")))
}
