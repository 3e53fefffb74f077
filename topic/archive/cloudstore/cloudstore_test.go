package cloudstore

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"
	"gocloud.dev/blob/memblob"

	"github.com/stelelog/stele/internal/testkit/bucket"
)

func TestContract(t *testing.T) {
	b := memblob.OpenBucket(nil)
	defer b.Close()
	bucket.Check(t, New(b), 1000)
}

func TestDriversClaimsAreConfirmed(t *testing.T) {
	b := memblob.OpenBucket(nil)
	s, ctx := store{b}, t.Context()
	require.NoError(t, s.Create(ctx, "ab", []byte("x")))
	require.NotErrorIs(t, s.confirm(ctx, "a", fs.ErrExist, bucket.ErrDown), fs.ErrExist, "a write has raced another")
	require.NotErrorIs(t, s.confirm(ctx, "ab", fs.ErrNotExist, bucket.ErrDown), fs.ErrNotExist, "a read was refused")
	require.NoError(t, b.Close())
	require.NotErrorIs(t, s.confirm(ctx, "a", fs.ErrNotExist, fs.ErrNotExist), fs.ErrNotExist, "the bucket cannot be reached")
}
