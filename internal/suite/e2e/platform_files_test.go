//go:build integration

package e2e

import (
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

func TestPlatformFilesAreIgnored(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		t, fs := c.T, c.Member(0).FS
		added := map[string]bool{}
		var litter func(dir string)
		litter = func(dir string) {
			names, _ := fs.List(dir)
			for _, name := range names {
				child := path.Join(dir, name)
				if info, err := fs.Stat(child); err == nil && info.IsDir() && !added[child] {
					litter(child)
				}
			}
			for _, name := range []string{"lost+found", ".snapshot", "System Volume Information", "$RECYCLE.BIN", "@eaDir"} {
				require.NoError(t, fs.MkdirAll(path.Join(dir, name), 0o700))
				added[path.Join(dir, name)] = true
			}
			for _, name := range []string{".DS_Store", "._FORMAT", ".gitkeep", ".nfs0001", "Thumbs.db", "desktop.ini"} {
				writeFile(c, path.Join(dir, name), withChecksum("other\n"))
				added[path.Join(dir, name)] = true
			}
		}
		litter("/data")
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		value := produceTo(c, 0, "orders", 0, 1)
		store, err := kv.Open(t.Context(), c.Node(0), "config", kv.Config{})
		require.NoError(t, err)
		revision, err := store.Put(t.Context(), "limit", nil)
		require.NoError(t, err)
		c.Close(0)

		litter("/data")
		c.StartAll()
		c.Sleep(5 * time.Second)
		require.Equal(t, []string{value}, readAll(c, 0, "orders", 0))
		store, err = kv.Open(t.Context(), c.Node(0), "config", kv.Config{})
		require.NoError(t, err)
		require.NoError(t, store.DeleteIf(t.Context(), "limit", revision))
		for name := range added {
			_, err := fs.Stat(name)
			require.NoError(t, err)
		}
	})
}
