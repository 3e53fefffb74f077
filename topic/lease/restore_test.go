package lease_test

import (
	"bytes"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/topictest"
)

func backUp(t *testing.T, node *stele.Node) []byte {
	var file bytes.Buffer
	require.NoError(t, errOf(backup.Write(t.Context(), node, &file, backup.Config{})))
	return file.Bytes()
}

// replace restores a backup in place of the set, and returns the first token.
func replace(t *testing.T, node *stele.Node, file []byte) lease.Token {
	require.NoError(t, node.DeleteTopic(t.Context(), open(t, node).Topic()))
	require.NoError(t, errOf(backup.Restore(t.Context(), node, backup.RestoreConfig{}, bytes.NewReader(file))))
	return nextToken(t, node)
}

func nextToken(t *testing.T, node *stele.Node) lease.Token {
	s := open(t, node)
	l := s.acquire("a")
	require.NoError(t, l.Release(s.ctx))
	return l.Token()
}

func TestEachRestoreHandsOutHigherTokens(t *testing.T) {
	for name, past := range map[string]lease.Token{"ordinary": 0, "advanced to the limit": 1 << 62} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
				node := c.Node(0)
				require.NoError(t, open(t, node).Advance(t.Context(), past))
				file := backUp(t, node)
				last := nextToken(t, node)

				// The last two restores are of a set that had been restored itself.
				for i := range 4 {
					if i == 2 {
						file = backUp(t, node)
					}
					time.Sleep(time.Second)
					first := replace(t, node, file)
					require.Greater(t, first, last, "restore %d", i)
					last = nextToken(t, node)
					require.Greater(t, last, first)
				}
				require.Less(t, last, lease.Token(math.MaxInt64))
			})
		})
	}
}

func TestRestoresIntoNewClustersHandOutHigherTokens(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *topictest.Cluster) {
		last := nextToken(t, c.Node(0))
		file := backUp(t, c.Node(0))

		for range 2 {
			time.Sleep(time.Second)
			node := feature.Start(t, 3).Node(0)
			require.NoError(t, errOf(backup.Restore(t.Context(), node, backup.RestoreConfig{}, bytes.NewReader(file))))
			token := nextToken(t, node)
			require.Greater(t, token, last)
			last = token
		}
	})
}

func TestAClusterThatIsHeldAtAnOlderVersionRestoresItsOwnSets(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		node := feature.Start(t, 1, func(cfg *stele.Config) { cfg.MaxVersion = 11 }).Node(0)
		old := nextToken(t, node)
		token := replace(t, node, backUp(t, node))
		require.Greater(t, token, old)
		require.Less(t, token, lease.Token(2<<48), "older members would not apply the time of the restore")
	})
}

// A restore at start can run before the new cluster has raised its version.
func TestARestoreWaitsBrieflyForTheClusterVersion(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, source *topictest.Cluster) {
		old := nextToken(t, source.Node(0))
		file := backUp(t, source.Node(0))

		held := uint64(11)
		target := feature.Start(t, 3, func(cfg *stele.Config) {
			if cfg.Name == "node-2" {
				cfg.MaxVersion = held
			}
		})
		node := target.Node(0)
		restore := func() error {
			return errOf(backup.Restore(t.Context(), node, backup.RestoreConfig{}, bytes.NewReader(file)))
		}
		require.ErrorAs(t, restore(), new(*stele.ClusterVersionError), "older members may be unable to apply the set's log")

		restored := make(chan error)
		go func() { restored <- restore() }()
		synctest.Wait()
		held = 0
		target.Restart(2)
		require.NoError(t, <-restored)
		require.Greater(t, nextToken(t, node), old+1<<60)
	})
}
