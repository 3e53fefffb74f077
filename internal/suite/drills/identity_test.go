//go:build integration

package drills

import (
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

var identityDrills = []drill{{
	code: "node_cloned", subject: stele.ProblemSubject{Node: "b"}, lingers: 10 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		var network pipenet.Network
		open := func(name, addr string, disk *simfs.FS) *stele.Node {
			node, err := stele.Open(t.Context(), stele.Config{
				Name: name, InitialMembers: []stele.Peer{{Name: "a", Addr: "a:1"}, {Name: "b", Addr: "b:1"}, {Name: "c", Addr: "c:1"}},
				Listener: network.Listen(addr), Dialer: network.Dial, Dir: "data", FS: disk, JournalBytes: 1 << 20, SegmentBytes: 1 << 20, DiskReserve: -1,
			})
			require.NoError(t, err)
			t.Cleanup(node.Abort)
			return node
		}
		disk := simfs.New(1)
		a := open("a", "a:1", simfs.New(2))
		open("b", "b:1", disk)
		open("c", "c:1", simfs.New(3))
		time.Sleep(10 * time.Second)
		return a, open("b", "copy:1", disk.Image(simfs.Kill)).Abort
	},
}, {
	code: "metadata_split",
	restarting: func(t *testing.T) (func() *stele.Node, func()) {
		c := startSimulated(t, 2, func(cfg *stele.Config) { cfg.MetadataCheckInterval = 30 * time.Second })
		feature.On(t, c.Node(0)).Create("t", stele.TopicConfig{})
		c.Sleep(time.Second)
		c.Close(1)
		c.Damaged(1)
		corruptMetadata(t, c.Member(1).FS)
		c.Start(1)
		return func() *stele.Node { return c.Node(0) }, func() {
			c.Kill(1)
			c.Close(0)
			c.RecoverAlone(0)
			c.Start(0)
		}
	},
}}

// corruptMetadata adds the record of a deleted topic to the metadata of a closed node.
func corruptMetadata(t *testing.T, disk *simfs.FS) {
	db, err := pebble.Open(testcluster.Dir+"/meta/db", &pebble.Options{FS: disk, FormatMajorVersion: pebble.FormatNewest, Logger: zap.NewNop().Sugar()})
	require.NoError(t, err)
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: []byte("S"), UpperBound: []byte("T")})
	require.NoError(t, err)
	require.True(t, it.Last())
	key := slices.Concat(it.Key()[:5], []byte("d0123456789abcdef")) // the state's generation, the table and an incarnation
	require.NoError(t, it.Close())
	require.NoError(t, db.Set(key, []byte{1, 1, 'x'}, pebble.Sync))
	require.NoError(t, db.Close())
}
