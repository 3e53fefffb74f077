//go:build integration

package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/transport"
)

// pebbleChild names the environment variable of a child process.
const pebbleChild = "STELE_PEBBLE_FAULT"

// A failed Pebble write stops the node, although Pebble would exit the process. The node reports
// the failure and can be closed, and the others continue. The test uses a child process because
// Pebble leaks resources afterwards. Package metastore tests the other faults below Pebble.
//
// Property: L1
func TestPebbleFailsTheNodeAlone(t *testing.T) {
	if longtest.Quick() {
		t.Skip("takes seconds")
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestPebbleChild$", "-test.v", "-test.timeout=60s")
	cmd.Env = append(os.Environ(), pebbleChild+"=1")
	out, _ := cmd.CombinedOutput() // it fails: goroutines are left
	require.Contains(t, string(out), "alive and well", "%s", out)
}

func TestPebbleChild(t *testing.T) {
	if os.Getenv(pebbleChild) == "" {
		t.Skip("runs in a child process")
	}
	network := transport.NewNetwork(1, nil)
	var peers []stele.Peer
	for i := range 3 {
		peers = append(peers, stele.Peer{Name: fmt.Sprintf("n%d", i+1), Addr: fmt.Sprintf("n%d:1", i+1)})
	}
	var disks []*simfs.FS
	var nodes []*stele.Node
	for i, p := range peers {
		disks = append(disks, simfs.New(uint64(i)))
		n, err := stele.Open(t.Context(), stele.Config{
			Cluster: "c", Name: p.Name, Dir: "data", InitialMembers: peers, Transport: network.Transport(p.Addr),
			FS: disks[i], Tick: 10 * time.Millisecond,
		})
		require.NoError(t, err)
		defer n.Abort()
		nodes = append(nodes, n)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
	defer cancel()
	for _, n := range nodes {
		require.NoError(t, n.WaitReady(ctx))
	}
	disks[0].SetHook(func(op simfs.Op) error {
		if !strings.Contains(op.Path, "/meta/db/") {
			return nil
		}
		if op.Kind == simfs.OpWrite {
			return syscall.EIO
		}
		return nil
	})
	padding := strings.Repeat("x", 150)
	sick, well := nodes[0], nodes[1]
	created := 0
	for ; sick.Readiness().Code != stele.Failed; created += 10 {
		require.Less(t, created, 500, "it never failed")
		var wg sync.WaitGroup
		for i := range 10 {
			wg.Go(func() {
				_, err := well.CreateTopic(ctx, fmt.Sprint(padding, created+i), stele.TopicConfig{Partitions: 1})
				assert.NoError(t, err)
			})
		}
		wg.Wait()
	}
	require.Contains(t, sick.Readiness().Reason, syscall.EIO.Error())
	require.ErrorIs(t, sick.WaitReady(ctx), stele.ErrRefused)
	_, err := well.CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 1})
	require.NoError(t, err)
	p, err := well.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	_, err = p.ProduceTo(ctx, "orders", 0, stele.Record{Value: []byte("x")})
	require.NoError(t, err)
	require.NoError(t, p.Close(ctx))

	closing, cancelClosing := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancelClosing()
	err = sick.Close(closing)
	require.NoError(t, closing.Err(), "within its context")
	require.ErrorIs(t, err, syscall.EIO)
	require.True(t, well.Readiness().Ready())

	disks[0].SetHook(nil)
	reopened, reopenErr := stele.Open(ctx, stele.Config{
		Cluster: "c", Name: peers[0].Name, Dir: "data", InitialMembers: peers, Transport: network.Transport(peers[0].Addr),
		FS: disks[0], Tick: 10 * time.Millisecond,
	})
	require.NoError(t, reopenErr)
	defer reopened.Abort()
	require.NoError(t, reopened.WaitReady(ctx))
	fmt.Println("alive and well, after", created, "topics:", err)
}
