// Package demo runs the three nodes of an example in one process, on loopback ports and in a
// temporary directory. A service has one node per process: see examples/replicated.
package demo

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/stelelog/stele"
)

// A Cluster is three nodes.
type Cluster struct {
	Nodes   [3]*stele.Node
	configs [3]stele.Config
}

// Run starts a cluster, calls f once it is ready, and removes it. The context of f ends after
// two minutes, or on a signal.
func Run(f func(context.Context, *Cluster) error) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "stele-example-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	var c Cluster
	peers := make([]stele.Peer, len(c.Nodes))
	for i := range peers {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		name := fmt.Sprint("node-", i+1)
		peers[i] = stele.Peer{Name: name, Addr: listener.Addr().String()}
		c.configs[i] = stele.Config{
			Name: name,
			Dir:  filepath.Join(dir, name),
			// The slice is shared, and complete before any node opens.
			InitialMembers: peers,
			LogHandler:     slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}),
			Listener:       listener,
			JournalBytes:   4 << 20,
			DiskReserve:    4 << 20, // small files for a short run
		}
	}

	defer func() {
		for _, node := range c.Nodes {
			if node != nil {
				node.Abort() // its data is about to be removed
			}
		}
	}()
	for i, cfg := range c.configs {
		if c.Nodes[i], err = stele.Open(ctx, cfg); err != nil {
			return err
		}
	}

	for _, node := range c.Nodes {
		if err := node.WaitReady(ctx); err != nil {
			return err
		}
	}
	return f(ctx, &c)
}

// Restart opens node i again after it was stopped, and returns it.
func (c *Cluster) Restart(ctx context.Context, i int) (node *stele.Node, err error) {
	cfg := c.configs[i]
	cfg.Listener = nil // closed with the node, which now listens on its member address
	c.Nodes[i], err = stele.Open(ctx, cfg)
	return c.Nodes[i], err
}
