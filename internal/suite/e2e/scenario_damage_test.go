//go:build integration

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// A stopped member's journal, or both copies of its checkpoint table, are corrupted. Open fails
// with a remedy and changes nothing. The node rejoins with an empty directory, and no
// acknowledged record is lost.
//
// Property: S4
func TestAMembersJournalIsDamaged(t *testing.T) {
	longtest.Skip(t)
	for what, spoil := range map[string]func(t *testing.T, fs *simfs.FS){
		"the journal": func(t *testing.T, fs *simfs.FS) {
			for name, content := range testcluster.Files(t, fs, "/data/journal", ".journal") {
				// In its first round, which may be short: nobody reads the zeros behind it.
				if round := strings.TrimRight(content[:min(len(content), 200)], "\x00"); round != "" {
					require.NoError(t, fs.Flip(name, int64(len(round)-1), 2), name)
				}
			}
		},
		"both copies of the table": func(t *testing.T, fs *simfs.FS) {
			for _, name := range []string{"/data/journal/checkpoint.0", "/data/journal/checkpoint.1"} {
				require.NoError(t, fs.Flip(name, 40, 5), name)
			}
		},
	} {
		t.Run(what, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Seed: 71}, func(c *testcluster.Cluster) {
				t := c.T
				c.StartAll()
				mustCreate(c, 0, "orders", 4)
				l := c.NewLedger("orders")
				load := l.StartLoad(1, 4, 100*time.Millisecond)
				c.Sleep(10 * time.Second)
				const hit = 2
				old := c.Node(hit).Status().Node
				c.Kill(hit)
				fs := c.Member(hit).FS
				spoil(t, fs)
				before := testcluster.Files(t, fs, "/data/journal", "")
				for range 2 {
					err := c.Open(hit)
					var damage *stele.DamageError
					require.ErrorAs(t, err, &damage)
					require.ErrorIs(t, err, stele.ErrRefused)
					require.ErrorContains(t, err, "move the directory away")
					require.Contains(t, damage.Path, "data/journal")
				}
				require.True(t, equalFiles(before, testcluster.Files(t, fs, "/data/journal", "")), "nothing was changed")
				c.Wipe(hit) // that is what moving it away does
				c.Start(hit)
				c.EventuallyLong(func() bool { return c.Node(hit).Readiness().Ready() }, "it is taken in")
				c.EventuallyLong(func() bool { now := nodeIDsOf(c, 0, hit); return len(now) == 1 && now[0] != old }, "as a new node")
				c.EventuallyLong(func() bool { return holds(c, hit, "orders") == 4 }, "it has its replicas again")
				load.Stop()
				for i := range c.Size() {
					l.Verify(i)
				}
			})
		})
	}
}

// A member's journal is restored from a copy older than its metadata. Open fails with a remedy
// and changes nothing.
//
// Property: C8
func TestAMembersJournalIsAnOlderCopy(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Seed: 72}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		const hit = 2
		older := c.Member(hit).FS.Image(simfs.Kill)
		for _, name := range []string{"one", "two", "three"} {
			mustCreate(c, 0, name, 1)
		}
		c.Sleep(time.Second)
		c.Close(hit)
		fs := c.Member(hit).FS
		for _, dir := range []string{"/data/journal", "/data/meta/log"} {
			require.NoError(t, fs.RemoveAll(dir))
			_, err := vfs.Clone(older, fs, dir, dir, vfs.CloneSync)
			require.NoError(t, err)
		}
		require.ErrorContains(t, c.Open(hit), "synced data is missing")
		require.NoError(t, fs.Remove("/data/SYNCED")) // the metadata alone show it too
		for range 2 {
			err := c.Open(hit)
			require.ErrorIs(t, err, metastore.ErrLogLost)
			require.ErrorIs(t, err, stele.ErrRefused)
			require.ErrorContains(t, err, "move this node's directory away")
		}
		c.Wipe(hit)
		c.Start(hit)
		c.EventuallyLong(func() bool { return c.Node(hit).Readiness().Ready() }, "it is taken in as a new node")
	})
}

func equalFiles(a, b map[string]string) bool {
	if len(a) != len(b) {
		return false
	}
	for name := range a {
		if a[name] != b[name] {
			return false
		}
	}
	return true
}
