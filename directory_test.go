package stele_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

const (
	lostDirectory = "was deleted, moved or replaced"
	intactData    = "the data is intact"
)

func openOnDisk(t *testing.T, cfg stele.Config) *stele.Node {
	cfg.DiskReserve = 1 << 20
	node, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(node.Abort)
	return node
}

func writeOrder(t *testing.T, node *stele.Node) (stele.Offset, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := node.EnsureTopic(ctx, "orders", stele.TopicConfig{Partitions: 1}); err != nil {
		return 0, err
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return 0, err
	}
	at, err := producer.Produce(ctx, "orders", stele.Record{})
	if err != nil {
		return 0, err
	}
	return at[0].Offset, nil
}

func requireOrderAt(t *testing.T, node *stele.Node, want stele.Offset) {
	t.Helper()
	offset, err := writeOrder(t, node)
	require.NoError(t, err)
	require.Equal(t, want, offset)
}

// The old node stops either before or after its next check of the disk.
func TestOldNodeLeavesItsSuccessorsDirectoryAlone(t *testing.T) {
	platform.NeedUnix(t, "the removal of open files")
	for _, wait := range []time.Duration{0, 2 * time.Second} {
		virtual.Test(t, func(t *testing.T) {
			cfg := stele.Config{Dir: filepath.Join(t.TempDir(), "data")}
			old := openOnDisk(t, cfg)
			requireOrderAt(t, old, 0)

			require.NoError(t, os.RemoveAll(cfg.Dir))
			successor := openOnDisk(t, cfg)
			if wait > 0 {
				requireOrderAt(t, successor, 0)
				time.Sleep(wait)
				require.Equal(t, stele.Failed, old.Readiness().Code)
				_, err := writeOrder(t, old)
				require.ErrorContains(t, err, lostDirectory)
			}
			require.ErrorContains(t, old.Shutdown(t.Context()), lostDirectory)
			require.FileExists(t, filepath.Join(cfg.Dir, "RUNNING"))

			last, err := writeOrder(t, successor)
			require.NoError(t, err)
			successor.Abort()
			requireOrderAt(t, openOnDisk(t, cfg), last+1)
		})
	}
}

func TestClusterOutlivesTheDirectoryOfItsIdleLeader(t *testing.T) {
	platform.NeedUnix(t, "the removal of open files")
	virtual.Test(t, func(t *testing.T) {
		var peers []stele.Peer
		for i := range 3 {
			peers = append(peers, stele.Peer{Name: fmt.Sprint("n", i), Addr: fmt.Sprintf("n%d:1", i)})
		}
		network := transport.NewNetwork(1, nil)
		root := t.TempDir()
		var nodes []*stele.Node
		for _, p := range peers {
			nodes = append(nodes, openOnDisk(t, stele.Config{
				Name:           p.Name,
				Dir:            filepath.Join(root, p.Name),
				InitialMembers: peers,
				Transport:      network.Transport(p.Addr),
			}))
		}
		requireOrderAt(t, nodes[0], 0)
		time.Sleep(10 * time.Second)

		var leader, other *stele.Node
		for _, node := range nodes {
			if s := node.Status(); s.MetadataLeader == s.Node {
				leader = node
			} else {
				other = node
			}
		}
		require.NoError(t, os.RemoveAll(filepath.Join(root, leader.Name())))
		time.Sleep(2 * time.Second)

		require.Equal(t, stele.Failed, leader.Readiness().Code)
		require.Contains(t, leader.Readiness().Reason, lostDirectory)
		require.NotContains(t, leader.Readiness().Reason, intactData)

		// A host that went on would lead until its next write, which can take five seconds.
		require.Eventually(t, func() bool {
			elected := other.Status().MetadataLeader
			return elected != 0 && elected != leader.Status().Node
		}, 2*time.Second, 100*time.Millisecond)
		requireOrderAt(t, other, 1)
		require.ErrorContains(t, leader.Shutdown(t.Context()), lostDirectory)
		require.NoDirExists(t, filepath.Join(root, leader.Name()))
	})
}

func TestNodeWithARelativeDirectorySurvivesChdir(t *testing.T) {
	t.Chdir(t.TempDir())
	elsewhere := t.TempDir()
	virtual.Test(t, func(t *testing.T) {
		node := openOnDisk(t, stele.Config{Dir: "data"})
		require.NoError(t, os.Chdir(elsewhere))
		time.Sleep(5 * time.Second)

		requireOrderAt(t, node, 0)
		require.NoError(t, node.Shutdown(t.Context()))
		require.NoDirExists(t, "data")
	})
}

func TestLosingOnlyThePathOrTheLockLeavesTheDataIntact(t *testing.T) {
	platform.NeedUnix(t, "symbolic links and the removal of open files")
	for name, removed := range map[string]string{"the lock": "link/data/LOCK", "a symbolic link": "link"} {
		t.Run(name, func(t *testing.T) {
			volume := t.TempDir()
			root := t.TempDir()
			link := filepath.Join(root, "link")
			require.NoError(t, os.Symlink(volume, link))

			virtual.Test(t, func(t *testing.T) {
				cfg := stele.Config{Dir: filepath.Join(link, "data")}
				node := openOnDisk(t, cfg)
				requireOrderAt(t, node, 0)

				require.NoError(t, os.Remove(filepath.Join(root, removed)))
				time.Sleep(2 * time.Second)
				require.Equal(t, stele.Failed, node.Readiness().Code)
				require.ErrorContains(t, node.Shutdown(t.Context()), intactData)

				require.NoError(t, os.RemoveAll(link))
				require.NoError(t, os.Symlink(volume, link))
				requireOrderAt(t, openOnDisk(t, cfg), 1)
			})
		})
	}
}
