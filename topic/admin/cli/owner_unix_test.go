//go:build integration && unix

package cli

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
)

// requireOwnersKept gives a directory to a service's user, if the test runs as root. It then requires the commands
// to leave all files to that user, and the existing ones with their modes.
func requireOwnersKept(t *testing.T, dir string, commands ...[]string) {
	walk := func(visit func(path string, info fs.FileInfo)) {
		require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
			if err == nil {
				visit(path, info)
			}
			return err
		}))
	}

	owner := [2]int{os.Geteuid(), os.Getegid()}
	if os.Geteuid() == 0 {
		owner = [2]int{1234, 5678}
	}
	existed := map[string]bool{}
	walk(func(path string, info fs.FileInfo) {
		require.NoError(t, os.Chown(path, owner[0], owner[1]))
		if !info.IsDir() {
			existed[path] = true
			require.NoError(t, os.Chmod(path, 0o640))
		}
	})

	for _, args := range commands {
		mustRun(t, "", args...)
	}

	walk(func(path string, info fs.FileInfo) {
		stat := info.Sys().(*syscall.Stat_t)
		require.Equal(t, owner, [2]int{int(stat.Uid), int(stat.Gid)}, path)
		if existed[path] {
			require.Equal(t, fs.FileMode(0o640), info.Mode(), path)
		}
	})
}

func TestCertKeepsOwners(t *testing.T) {
	dir := t.TempDir()
	mustRun(t, "", "cert", "init", "-dir", dir, "-members", "a")
	require.NoError(t, os.Remove(filepath.Join(dir, "members", "a", "ca.crt")))

	requireOwnersKept(t, dir,
		[]string{"cert", "renew", "-dir", dir, "-token"},
		[]string{"cert", "add", "-dir", dir, "-members", "a,b", "-hosts", "api", "-clients", "mailer"})
}

func TestArchiveInitKeepsOwners(t *testing.T) {
	dir := t.TempDir()
	requireOwnersKept(t, dir, []string{"archive", "init", "-store", dir, "-cluster", "shop"})
}

func TestRecoverKeepsOwners(t *testing.T) {
	longtest.SkipSlow(t)
	root := t.TempDir()
	var network pipenet.Network
	peers := []stele.Peer{{Name: "a", Addr: "a:1"}, {Name: "b", Addr: "b:1"}, {Name: "c", Addr: "c:1"}}
	open := func(p stele.Peer) *stele.Node {
		n, err := stele.Open(t.Context(), stele.Config{
			Name:           p.Name,
			Dir:            filepath.Join(root, p.Name),
			InitialMembers: peers,
			Listener:       network.Listen(p.Addr),
			Dialer:         network.Dial,
			JournalBytes:   1 << 20,
			DiskReserve:    -1,
		})
		require.NoError(t, err)
		t.Cleanup(n.Abort)
		return n
	}

	nodes := []*stele.Node{open(peers[2]), open(peers[1]), open(peers[0])}
	_, err := nodes[2].EnsureTopic(t.Context(), "orders", stele.TopicConfig{})
	require.NoError(t, err)
	for _, n := range nodes {
		n.Abort()
	}

	dir := filepath.Join(root, "a")
	requireOwnersKept(t, dir,
		[]string{"recover", "salvage", "-dir", dir},
		[]string{"recover", "-dirs", dir, "-yes", "-plan", filepath.Join(root, "plan.json")})
	require.NoError(t, open(peers[0]).WaitReady(t.Context()))
}
