package kvstate

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
)

func TestAStoreIsCongestedBeforeItsCommitsBlock(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		fs := simfs.New(1)
		s := openStore(t, fs, "db")
		congested := func() bool {
			synctest.Wait()
			is, err := s.(stores.Congester).Congested()
			require.NoError(t, err)
			return is
		}

		var offset storage.Offset
		write := func() {
			began := time.Now()
			offset++
			op := Op{Action: ActionPut, Key: fmt.Sprint(offset), Value: make([]byte, 256<<10)}
			_, err := s.Apply(rsm.Entry{Offset: offset, Command: Command{Type: CommandCommit, Ops: []Op{op}}.Encode()})
			require.NoError(t, err)
			require.NoError(t, s.Commit([]byte("position")))
			require.Zero(t, time.Since(began), "the commit waited for the disk")
		}
		for range 10 {
			write()
			require.False(t, congested())
		}

		var stalled atomic.Bool
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite && strings.HasSuffix(op.Path, ".sst") && !stalled.Swap(true) {
				time.Sleep(time.Minute)
			}
			return nil
		})
		for !congested() {
			write()
		}
		for range 4 { // commands that were already in the log
			write()
		}

		time.Sleep(2 * time.Minute)
		require.False(t, congested())
	})
}
