package backup_test

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
)

// intoNewCluster calls test with a new cluster and the archive of a topic "t".
func intoNewCluster(t *testing.T, nodes int, test func(f *feature.Fixture, archive []byte)) {
	virtual.Test(t, func(t *testing.T) {
		old := feature.Start(t, 1)
		old.Create("t", stele.TopicConfig{})
		old.Write("t", 0, feature.Words("a b c")...)
		var archive bytes.Buffer
		old.OK(backup.Write(old.Ctx, old.Current(), &archive, backup.Config{}))
		old.Stop(0)
		test(feature.Start(t, nodes), archive.Bytes())
	})
}

func restoreOnce(f *feature.Fixture, node int, open func() (io.Reader, error)) error {
	return backup.RestoreOnce(f.Ctx, f.Node(node), backup.RestoreConfig{}, func(context.Context) ([]io.Reader, error) {
		r, err := open()
		return []io.Reader{r}, err
	})
}

func opener(archive []byte) func() (io.Reader, error) {
	return func() (io.Reader, error) { return bytes.NewReader(archive), nil }
}

func missing() (io.Reader, error) { return nil, fs.ErrNotExist }

// pausing returns a reader of archive that calls pause before its last byte.
func pausing(archive []byte, pause func()) io.Reader {
	last := len(archive) - 1
	return io.MultiReader(bytes.NewReader(archive[:last]), pauseReader(pause), bytes.NewReader(archive[last:]))
}

type pauseReader func()

func (p pauseReader) Read([]byte) (int, error) { p(); return 0, io.EOF }

func TestRestoreOnceOnEveryNode(t *testing.T) {
	intoNewCluster(t, 3, func(f *feature.Fixture, archive []byte) {
		var reads atomic.Int32
		var all errgroup.Group
		for i := range 3 {
			all.Go(func() error {
				return restoreOnce(f, i, func() (io.Reader, error) {
					return pausing(archive, func() { reads.Add(1); time.Sleep(40 * time.Second) }), nil
				})
			})
		}
		require.NoError(f, all.Wait())
		require.EqualValues(f, 1, reads.Load(), "a slow restore is not taken over")
		require.Equal(f, "a b c", f.Text("t"))

		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t"))
		f.Wipe(1)
		f.Restart(1)
		require.NoError(f, restoreOnce(f, 1, missing), "a new disk does not restore again")
		require.Empty(f, f.Node(1).Topics())
	})
}

func TestRestoreOnceOutlivesItsNode(t *testing.T) {
	for _, killed := range []bool{true, false} {
		intoNewCluster(t, 3, func(f *feature.Fixture, archive []byte) {
			reached, resume, first := make(chan struct{}), make(chan struct{}), make(chan error)
			go func() {
				first <- restoreOnce(f, 2, func() (io.Reader, error) { return pausing(archive, func() { close(reached); <-resume }), nil })
			}()
			<-reached
			if killed {
				f.Kill(2)
			} else {
				f.Partition(2)
			}
			f.Until("another node restores", func() bool { return restoreOnce(f, 0, opener(archive)) == nil })
			f.Write("t", 0, feature.Words("d")...)
			f.Heal()
			close(resume)
			require.Equal(f, killed, <-first != nil)
			require.Equal(f, "a b c d", f.Text("t"))
		})
	}
}

func TestRestoreOnceNeverSucceedsWithoutTheData(t *testing.T) {
	intoNewCluster(t, 1, func(f *feature.Fixture, archive []byte) {
		require.ErrorIs(f, restoreOnce(f, 0, missing), fs.ErrNotExist)
		require.Error(f, restoreOnce(f, 0, opener(nil)))
		require.Error(f, restoreOnce(f, 0, func() (io.Reader, error) { return io.LimitReader(bytes.NewReader(archive), int64(len(archive)-1)), nil }))
		require.Empty(f, f.Current().Topics())

		f.Create("other", stele.TopicConfig{})
		require.ErrorIs(f, restoreOnce(f, 0, opener(archive)), backup.ErrNotEmpty)
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "other", stele.WithGrace(time.Hour)))
		require.ErrorIs(f, restoreOnce(f, 0, opener(archive)), backup.ErrNotEmpty)
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "other"))

		began := time.Now()
		require.NoError(f, restoreOnce(f, 0, opener(archive)))
		require.Less(f, time.Since(began), 10*time.Second, "a failed attempt gives up its claim")
		require.Equal(f, "a b c", f.Text("t"))
	})
}
