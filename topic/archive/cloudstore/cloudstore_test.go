package cloudstore

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"gocloud.dev/blob"
	"gocloud.dev/blob/fileblob"
	"gocloud.dev/blob/memblob"

	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/topic/admin/cli"
	"github.com/stelelog/stele/topic/archive"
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

// oneBucket opens the same directory for every URL, whatever its path, as the drivers of the clouds do.
type oneBucket string

func (dir oneBucket) OpenBucketURL(context.Context, *url.URL) (*blob.Bucket, error) {
	return fileblob.OpenBucket(string(dir), &fileblob.Options{NoTempDir: true})
}

func TestThePathIsThePrefix(t *testing.T) {
	scheme := fmt.Sprint("test", rand.Uint64())
	blob.DefaultURLMux().RegisterBucket(scheme, oneBucket(t.TempDir()))
	root, err := open(t.Context(), scheme+"://backups")
	require.NoError(t, err)
	for rest, prefix := range map[string]string{
		"/":                "",
		"/production":      "production/",
		"//staging//eu/":   "staging/eu/",
		"/a%20b":           "a b/",
		"?prefix=shop/":    "shop/",
		"/c?prefix=shop/":  "c/shop/",
		"/./d/../e?prefix": "e/",
	} {
		store, err := open(t.Context(), scheme+"://backups"+rest)
		require.NoError(t, err)
		require.NoError(t, store.Create(t.Context(), "key", []byte(rest)), rest)
		data, err := root.Get(t.Context(), prefix+"key")
		require.NoError(t, err, rest)
		require.Equal(t, rest, string(data))
	}

	archive.Register(scheme, open)
	require.NoError(t, root.Create(t.Context(), "histories/20300101T000000Z-0000abcd", []byte("marker")))
	store, err := archive.Open(t.Context(), scheme+"://backups/new?signature=secret")
	require.NoError(t, err)
	_, err = archive.Find(t.Context(), store, archive.Query{})
	require.ErrorContains(t, err, scheme+"://backups has history 20300101T000000Z-0000abcd")
	require.NotContains(t, err.Error(), "secret")
}

func TestCommandsSayThatTheyCannotSeeTheRoot(t *testing.T) {
	root := new(bucket.Memory)
	store := belowRoot{new(bucket.Memory), root, "limited://backups"}
	archive.Register("limited", func(context.Context, string) (archive.Store, error) { return store, nil })

	run := func(command string, want int) string {
		var out strings.Builder
		args := strings.Fields("archive " + command + " -store limited://backups/shop")
		require.Equal(t, want, cli.Run(t.Context(), cli.Config{Stdout: &out, Stderr: &out}, args), "%s", &out)
		return out.String()
	}

	for command, want := range map[string]int{"init -cluster shop": 0, "histories": 1, "verify": 1} {
		root.SetFault(func(context.Context, bucket.Request, func() error) error { return fs.ErrPermission })
		require.Contains(t, run(command, want), "release 0.4.0", command)

		root.SetFault(nil)
		require.NotContains(t, run(command, want), "release 0.4.0", command)
	}
}
