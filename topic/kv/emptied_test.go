package kv_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

// fillRandomly writes n keys that begin with "key", with values that cannot be compressed. A ttl of 0 is none.
func (u user) fillRandomly(n, valueBytes int, ttl time.Duration) {
	random := rand.NewChaCha8([32]byte{})
	for i := range n {
		value := make([]byte, valueBytes)
		_, _ = random.Read(value) // never fails

		op := kv.Put(fmt.Sprint("key", i), value)
		if ttl > 0 {
			op = op.WithTTL(ttl)
		}
		u.commit(op)
	}
}

// bytesBelow returns the size of a file, or of all files below a directory.
func bytesBelow(t *testing.T, fs *simfs.FS, path string) (size int64) {
	info, err := fs.Stat(path)
	require.NoError(t, err)
	if !info.IsDir() {
		return info.Size()
	}

	names, err := fs.List(path)
	require.NoError(t, err)
	for _, name := range names {
		size += bytesBelow(t, fs, fs.PathJoin(path, name))
	}
	return size
}

// storeBytes returns the size of a node's logs and of its stores' database.
func storeBytes(t *testing.T, fs *simfs.FS) int64 {
	synctest.Wait() // so that no file is removed during the walk
	return bytesBelow(t, fs, stateDir) + bytesBelow(t, fs, testcluster.Dir+"/topics")
}

func TestAnEmptiedStoreFreesItsDiskSpace(t *testing.T) {
	longtest.Skip(t)
	const (
		keys       = 400
		valueBytes = 32 << 10
		history    = 512 << 10
	)

	for name, c := range map[string]struct {
		ttl       time.Duration
		restart   bool
		smallKeys int // that stay
	}{
		"DeletePrefix":               {},
		"DeletePrefix and a restart": {restart: true},
		"TTL":                        {ttl: 90 * time.Second},
		"TTL and a restart":          {ttl: 90 * time.Second, restart: true},
		"most keys stay":             {smallKeys: 1000},
	} {
		t.Run(name, func(t *testing.T) {
			withDisks(t, 1, func(t *testing.T, cluster *testcluster.Cluster) {
				s := open(t, cluster.Node(0), kv.Config{HistoryBytes: history})
				s.put("other", "kept")
				for i := range c.smallKeys {
					s.put(fmt.Sprint("small", i), "")
				}

				s.fillRandomly(keys, valueBytes, c.ttl)
				require.Greater(t, storeBytes(t, cluster.Member(0).FS), int64(keys*valueBytes))
				if c.ttl == 0 {
					feature.On(t, cluster.Node(0)).OK(s.DeletePrefix(s.ctx, "key"))
				}
				cluster.Eventually(func() bool { return int(statusOf(cluster.Node(0)).Items) == 1+c.smallKeys }, "the keys are gone")

				if c.restart {
					cluster.Close(0)
					cluster.StartAll()
					open(t, cluster.Node(0), kv.Config{HistoryBytes: history})
				}
				cluster.Sleep(25 * time.Minute)

				require.Less(t, storeBytes(t, cluster.Member(0).FS), int64(7*history), "the formula in the manual")
				require.Equal(t, []string{"other=kept"}, open(t, cluster.Node(0), kv.Config{HistoryBytes: history}).all("other"))
			})
		})
	}
}

func TestARestartTakesNoSnapshotOfACompressedStore(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, c *testcluster.Cluster) {
		s := open(t, c.Node(0), kv.Config{HistoryBytes: 1 << 10})
		for i := range 100 {
			s.put(fmt.Sprint("key", i), strings.Repeat("x", 10<<10))
		}
		c.Sleep(time.Minute)
		require.NotZero(t, statusOf(c.Node(0)).Snapshots)

		c.Close(0)
		c.StartAll()
		open(t, c.Node(0), kv.Config{HistoryBytes: 1 << 10})
		c.Sleep(3 * time.Minute)

		status := statusOf(c.Node(0))
		require.Zero(t, status.Snapshots)
		require.Zero(t, status.SnapshotFailures)
	})
}
