//go:build integration

package e2e

import (
	"fmt"
	"maps"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// metadataDamage records each node's corruption events for the metadata log.
type metadataDamage struct {
	sync.Mutex
	told map[string][]stele.DamageChange
}

func (d *metadataDamage) of(node string) []stele.DamageChange {
	d.Lock()
	defer d.Unlock()
	return append([]stele.DamageChange(nil), d.told[node]...)
}

// watching is options of a cluster whose logs are verified every five minutes.
func (d *metadataDamage) watching(seed uint64, more func(*stele.Config)) testcluster.Options {
	d.told = map[string][]stele.DamageChange{}
	return testcluster.Options{Seed: seed, Config: func(cfg *stele.Config) {
		cfg.VerifyInterval = 5 * time.Minute
		name := cfg.Name
		cfg.Events.DamageChanged = func(c stele.DamageChange) {
			if c.Topic != "" {
				return
			}
			d.Lock()
			defer d.Unlock()
			d.told[name] = append(d.told[name], c)
		}
		if more != nil {
			more(cfg)
		}
	}}
}

// growMetadataLog creates and deletes topics to lengthen the metadata log.
func growMetadataLog(c *testcluster.Cluster, n int) {
	for i := range n {
		name := fmt.Sprint("passing-", i)
		mustCreate(c, 0, name, 1)
		require.NoError(c.T, c.Node(0).DeleteTopic(c.T.Context(), name))
	}
}

// metadataLog returns the segments of a node's metadata log, which has its own directory after a
// snapshot.
func metadataLog(t *testing.T, fs *simfs.FS) map[string]string {
	const dir = "/data/meta/log"
	all := testcluster.Files(t, fs, dir, ".seg")
	names, err := fs.List(dir)
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, ".reset") {
			maps.Copy(all, testcluster.Files(t, fs, path.Join(dir, name), ".seg"))
		}
	}
	return all
}

// corruptMetadata flips bits at regular intervals in a node's metadata log.
func corruptMetadata(t *testing.T, fs *simfs.FS, every int) (flips int) {
	for name, content := range metadataLog(t, fs) {
		for at := every / 2; at < len(content); at += every {
			require.NoError(t, fs.Flip(name, int64(at), uint(at%8)))
			flips++
		}
	}
	return flips
}

// begins reports whether each file in was is a prefix of the same file in now.
func begins(was, now map[string]string) bool {
	for name, content := range was {
		if !strings.HasPrefix(now[name], content) {
			return false
		}
	}
	return true
}

// Bits are flipped in the metadata log of a follower, leader, observer or stopped member. The
// next verification pass finds them and repairs the log from the others, byte for byte, while the
// member serves.
//
// Property: S4
func TestAMembersMetadataLogIsDamaged(t *testing.T) {
	longtest.Skip(t)
	for name, hit := range map[string]func(c *testcluster.Cluster) int{
		"a follower":  func(c *testcluster.Cluster) int { return (c.MetadataLeader() + 1) % 3 },
		"the leader":  func(c *testcluster.Cluster) int { return c.MetadataLeader() },
		"an observer": func(c *testcluster.Cluster) int { return 3 },
	} {
		for _, down := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, down %v", name, down), func(t *testing.T) {
				var d metadataDamage
				opts := d.watching(74, func(cfg *stele.Config) { cfg.Observer = cfg.Name == "node-4" })
				testcluster.Run(t, opts, func(c *testcluster.Cluster) {
					t := c.T
					c.StartAll()
					c.Start(c.Add())
					c.WaitReady()
					mustCreate(c, 0, "orders", 2)
					growMetadataLog(c, 20)
					i := hit(c)
					who := c.Member(i).Name
					c.Sleep(2 * time.Minute) // the first round is over
					if down {
						c.Close(i)
					}
					was := metadataLog(t, c.Member(i).FS)
					require.Positive(t, corruptMetadata(t, c.Member(i).FS, 512))
					c.Damaged(i)
					require.False(t, begins(was, metadataLog(t, c.Member(i).FS)))
					if down {
						c.Start(i)
						c.WaitReady()
					}
					l := c.NewLedger("orders")
					load := l.StartLoad(1, 2, time.Second)
					c.EventuallyLong(func() bool {
						told := d.of(who)
						return begins(was, metadataLog(t, c.Member(i).FS)) && len(told) > 0 && told[len(told)-1].Reason == nil
					}, "it is repaired, and told of")
					load.Stop()
					first := d.of(who)[0]
					require.ErrorAs(t, first.Reason, new(*stele.DamageError))
					require.ErrorContains(t, first.Reason, "/meta/log/")
					require.Positive(t, d.of(who)[len(d.of(who))-1].Repaired)
					for n := range c.Size() {
						require.True(t, c.Node(n).Readiness().Ready(), c.Member(n).Name)
						require.NoError(t, c.Node(n).Status().MetadataDamage)
						if n != i {
							require.Empty(t, d.of(c.Member(n).Name))
						}
						l.Verify(n)
					}
					c.Close(i)
					c.Start(i)
					c.WaitReady()
					growMetadataLog(c, 1)
				})
			})
		}
	}
}

// The same bits are flipped on two members. The first one's repair request makes the second find
// its own corruption, a day before its next pass. Both are repaired from the third.
//
// Property: S4
func TestTwoMembersMetadataLogsAreDamaged(t *testing.T) {
	longtest.Skip(t)
	var d metadataDamage
	testcluster.Run(t, d.watching(76, func(cfg *stele.Config) {
		if cfg.Name != "node-1" {
			cfg.VerifyInterval = 24 * time.Hour
		}
	}), func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		growMetadataLog(c, 20)
		c.Sleep(2 * time.Minute)
		was := metadataLog(t, c.Member(2).FS)
		for i := range 2 {
			require.True(t, begins(was, metadataLog(t, c.Member(i).FS)))
			require.Positive(t, corruptMetadata(t, c.Member(i).FS, 512))
			c.Damaged(i)
		}
		c.EventuallyLong(func() bool {
			return begins(was, metadataLog(t, c.Member(0).FS)) && begins(was, metadataLog(t, c.Member(1).FS))
		}, "both are repaired")
		growMetadataLog(c, 1)
		for i := range c.Size() {
			require.Equal(t, i < 2, len(d.of(c.Member(i).Name)) > 0)
		}
	})
}

// A single node cannot repair its log. It reports the corruption, keeps serving and can restart.
// If it must apply a corrupt entry again, it fails with a remedy.
//
// Property: S4
func TestAMetadataLogThatNobodyCanRepair(t *testing.T) {
	var d metadataDamage
	opts := d.watching(77, nil)
	opts.Nodes = 1
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(2 * time.Minute)
		growMetadataLog(c, 20)
		require.Positive(t, corruptMetadata(t, c.Member(0).FS, 512))
		c.Damaged(0)
		c.EventuallyLong(func() bool { return len(d.of(c.Member(0).Name)) > 0 }, "told")
		require.ErrorAs(t, c.Node(0).Status().MetadataDamage, new(*stele.DamageError))
		require.True(t, c.Node(0).Readiness().Ready())
		growMetadataLog(c, 1)
		c.Close(0)
		c.Start(0)
		c.WaitReady()
		growMetadataLog(c, 20)
		c.Kill(0)
		corruptMetadata(t, c.Member(0).FS, 512)
		c.Start(0)
		c.Eventually(func() bool { return c.Node(0).Readiness().Code == stele.Failed }, "it cannot serve")
		require.Contains(t, c.Node(0).Readiness().Reason, "/meta/log/")
		require.Contains(t, c.Node(0).Readiness().Reason, "move the directory away")
	})
}

// Corruption found by a read is repaired at once also in the new log that follows a snapshot.
//
// Property: S4
func TestAMetadataLogIsDamagedAfterASnapshot(t *testing.T) {
	var d metadataDamage
	testcluster.Run(t, d.watching(78, nil), func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version")
		joined, began := c.Add(), time.Now()
		c.Start(joined)
		c.WaitReady()
		growMetadataLog(c, 5)
		require.Positive(t, corruptMetadata(t, c.Member(joined).FS, 512))
		c.Damaged(joined)
		require.ErrorAs(t, internalsOf(c.Node(joined)).ReadMetadataLog(), new(*stele.DamageError))
		c.Sleep(5 * time.Second)
		require.Less(t, time.Since(began), time.Minute, "no round has begun")
		require.NoError(t, internalsOf(c.Node(joined)).ReadMetadataLog())
	})
}
