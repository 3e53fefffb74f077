package cloudstore

import (
	"io/fs"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"gocloud.dev/blob"
	"gocloud.dev/blob/memblob"

	"github.com/stelelog/stele/internal/testkit/bucket"
)

// inMemory returns a reopener that gets a new bucket each time, and the buckets so far.
func inMemory() (*reopener, *[]*blob.Bucket) {
	var all []*blob.Bucket
	return &reopener{open: func() (*blob.Bucket, error) {
		all = append(all, memblob.OpenBucket(nil))
		return all[len(all)-1], nil
	}}, &all
}

func failing(store) error { return bucket.ErrDown }

func TestReopenerKeepsTheContract(t *testing.T) {
	r, _ := inMemory()
	bucket.Check(t, r, 1000)
}

func TestBucketIsOpenedAgainOnlyUntilItWorks(t *testing.T) {
	r, all := inMemory()
	require.ErrorIs(t, r.do(failing), bucket.ErrDown)
	_, err := r.Get(t.Context(), "key")
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.Len(t, *all, 2)

	require.ErrorIs(t, r.do(failing), bucket.ErrDown)
	require.NoError(t, r.Create(t.Context(), "key", []byte("x")))
	require.Len(t, *all, 2)
}

func TestFailedBucketClosesAfterItsLastRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, all := inMemory()
		require.NoError(t, r.do(func(s store) error {
			require.ErrorIs(t, r.do(failing), bucket.ErrDown)
			synctest.Wait()
			return s.Create(t.Context(), "key", []byte("x"))
		}))

		synctest.Wait()
		require.ErrorContains(t, (*all)[0].Close(), "closed")
	})
}
