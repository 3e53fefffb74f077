package pebbledb_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// use opens a database, writes to it and closes it. Eight writes are enough to recycle logs and to compact.
func use(fs *simfs.FS, writes int, pause time.Duration) error {
	g := pebbledb.NewGuard(pebbledb.Config{
		Name: "test", What: "the database", FS: fs, Logger: zap.NewNop(), ErrClosed: errors.New("closed"),
		Corrupt: func(_ string, cause error) error { return cause },
	})
	db, err := pebbledb.Query(g, func() (*pebble.DB, error) {
		return g.Open("db", &pebble.Options{MemTableSize: 64 << 10, L0CompactionThreshold: 2, L0StopWritesThreshold: 100})
	})
	for i := 0; i < writes && err == nil; i++ {
		err = g.Run(func() error { return db.Set(fmt.Append(nil, i%3), make([]byte, 20<<10), pebble.Sync) })
		select {
		case <-time.After(pause):
			synctest.Wait()
		case <-g.Failed():
		}
	}
	return errors.Join(err, g.Close())
}

func TestANewDatabaseBeginsInItsFinalFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := simfs.New(1)
		for range 2 {
			require.NoError(t, use(fs, 1, time.Second))

			// Each upgrade of the format would raise the first number.
			names, err := fs.List("db")
			require.NoError(t, err)
			markers := slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, "format-version") })
			require.Equal(t, []string{"marker.format-version.000001.024"}, markers)
		}
	})
}

func TestPassingReadErrorsDoNotAddUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reads, refused atomic.Int64
		fs := simfs.New(1)
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpRead && strings.HasSuffix(op.Path, ".sst") && reads.Add(1)%150 < 80 {
				refused.Add(1)
				return syscall.EIO
			}
			return nil
		})

		require.NoError(t, use(fs, 120, 10*time.Second))
		require.Greater(t, refused.Load(), int64(450), "at ten a second, they last longer than a database tolerates in a row")
	})
}

func TestOnlyALastingReadErrorFailsTheDatabase(t *testing.T) {
	for lasts, want := range map[time.Duration]error{20 * time.Second: nil, time.Hour: syscall.EIO} {
		synctest.Test(t, func(t *testing.T) {
			var refused atomic.Int64
			began := time.Now()
			fs := simfs.New(1)
			fs.SetHook(func(op simfs.Op) error {
				if op.Kind == simfs.OpRead && strings.HasSuffix(op.Path, ".sst") && time.Since(began) < lasts {
					refused.Add(1)
					return syscall.EIO
				}
				return nil
			})

			require.ErrorIs(t, use(fs, 60, time.Second+time.Microsecond), want)
			require.Greater(t, refused.Load(), int64(100))
			require.Less(t, refused.Load(), int64(2000), "the attempts are paced")
			time.Sleep(time.Minute)
		})
	}
}

// The disk fails for good at each step in turn. The process must survive, and synctest fails the
// test if a goroutine of the database remains.
func TestFailedDatabaseIsClosed(t *testing.T) {
	var recycled atomic.Bool
	for step, failed := int64(1), true; failed; step++ {
		synctest.Test(t, func(t *testing.T) {
			fs := simfs.New(1)
			var steps atomic.Int64
			fs.SetHook(func(op simfs.Op) error {
				if op.Kind == simfs.OpRename && strings.HasSuffix(op.Path, ".log") {
					recycled.Store(true)
				}
				if op.Seq != 0 && steps.Add(1) >= step {
					return syscall.EIO
				}
				return nil
			})
			err := use(fs, 8, 0)
			failed = steps.Load() >= step
			if err != nil {
				require.ErrorIs(t, err, syscall.EIO, "step %d", step)
			}
			time.Sleep(time.Minute)
		})
	}
	require.True(t, recycled.Load())
}
