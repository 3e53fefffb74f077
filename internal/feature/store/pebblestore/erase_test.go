package pebblestore

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
)

func hourlyErasure(t *testing.T) ext.Env {
	return ext.Env{Life: t.Context(), Clock: clock.System(), ErasureStep: time.Hour}
}

// A snapshot keeps an old value in a table of the last level, which no compaction would choose again.
func TestRewriteDropsWhatASnapshotHasKept(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const secret = "Zq8#xV1!pL5&mT3^"
		n := newNode(t, simfs.New(1))
		f, env := n.open("s"), hourlyErasure(t)
		defer f.Close()
		rewrite := func() (found bool) {
			require.NoError(t, f.engine.rewriteIfDue(env, env.Problems.Track(problem.ErasureLate)))
			synctest.Wait()
			names, err := n.fs.List(f.engine.dir)
			require.NoError(t, err)
			for _, name := range names {
				if strings.HasSuffix(name, ".sst") {
					file, err := n.fs.Open(n.fs.PathJoin(f.engine.dir, name))
					require.NoError(t, err)
					data, err := io.ReadAll(file)
					require.NoError(t, err)
					require.NoError(t, file.Close())
					found = found || strings.Contains(string(data), secret)
				}
			}
			return found
		}
		f.fill(1, secret)
		require.NoError(t, f.Commit([]byte("1")))
		held, err := f.Snapshot()
		require.NoError(t, err)
		f.fill(1, "s")
		require.NoError(t, f.Commit([]byte("1")))
		require.True(t, rewrite())
		require.NoError(t, held.(io.Closer).Close())
		require.True(t, rewrite(), "it is not due yet")
		time.Sleep(time.Hour)
		require.False(t, rewrite())
		value, err := f.Get([]byte("k0000"))
		require.NoError(t, err)
		require.Equal(t, "s", string(value))
	})
}

// A roundFS calls a function in each round of a rewrite.
type roundFS struct {
	storage.FS
	round func()
}

func (fs roundFS) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	fs.round()
	return fs.FS.GetDiskUsage(path)
}

// Expiries and timers are the last keys of their stores, and each is higher than those before it.
func TestRewriteEndsWhileKeysAscend(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := newNode(t, simfs.New(1)).open("s")
		defer f.Close()
		f.fill(1, "s")
		require.NoError(t, f.Commit([]byte("1")))
		rounds := 0
		f.engine.fs = roundFS{f.engine.fs, func() {
			rounds++
			if rounds == 10 {
				return
			}
			_, err := Update(f.DB, func(b *Batch) (struct{}, error) {
				b.Set(fmt.Appendf(nil, "x%04d", rounds), nil)
				return struct{}{}, nil
			})
			require.NoError(t, err)
			require.NoError(t, f.Commit([]byte("1")))
		}}
		env := hourlyErasure(t)
		require.NoError(t, f.engine.rewriteIfDue(env, env.Problems.Track(problem.ErasureLate)))
		require.Equal(t, 1, rounds)
	})
}
