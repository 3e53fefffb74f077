package storage_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// The first Append after a restart seals the full segment that it finds, and syncs it while it holds
// the writer's lock. synctest fails the test if the calls deadlock.
func TestRewriteAuxDuringAnAppendThatSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := simfs.New(1)
		entry := func(i storage.Index) []storage.LogEntry {
			return []storage.LogEntry{{
				Entry:      storage.Entry{Index: i, Term: 1, Data: make([]byte, logConfig(disk).SegmentSize)},
				Verdict:    storage.VerdictData,
				BaseOffset: storage.Offset(i - 2),
				Count:      1,
			}}
		}
		s := openStore(t, disk)
		l := openLog(t, s, emptyPosition())
		require.NoError(t, l.Append(entry(2)))
		require.NoError(t, l.WriteAux(2, []byte("state")))
		require.NoError(t, l.Sync())
		require.NoError(t, s.Close())

		s = openStore(t, disk)
		defer s.Close()
		l = openLog(t, s, l.Position())

		// The first call holds both locks until the others wait for them.
		release := make(chan struct{})
		disk.SetHook(func(simfs.Op) error { <-release; return nil })
		rewrite := func() error { return l.RewriteAux(2, []byte("state")) }
		var calls sync.WaitGroup
		for _, call := range []func() error{rewrite, func() error { return l.Append(entry(3)) }, rewrite} {
			calls.Go(func() { assert.NoError(t, call()) })
			synctest.Wait()
		}
		close(release)
		calls.Wait()
	})
}
