package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"

	"github.com/stelelog/stele"
)

// startCluster starts three nodes on loopback TCP. The caller must stop the
// returned nodes, even after an error.
func startCluster(ctx context.Context, dir string) (nodes []*stele.Node, err error) {
	var peers [3]stele.Peer
	var listeners [3]net.Listener
	for i := range peers {
		if listeners[i], err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			return nil, err
		}
		peers[i] = stele.Peer{Name: fmt.Sprint("node-", i), Addr: listeners[i].Addr().String()}
	}

	for i, peer := range peers {
		node, err := stele.Open(ctx, stele.Config{
			Name:           peer.Name,
			Dir:            filepath.Join(dir, peer.Name),
			Listener:       listeners[i],
			InitialMembers: peers[:],
			LogHandler:     slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}),
			JournalBytes:   4 << 20,
			DiskReserve:    1 << 20, // small, for a temporary directory
		})
		if err != nil {
			return nodes, err
		}
		nodes = append(nodes, node)
	}

	for _, node := range nodes {
		if err := node.WaitReady(ctx); err != nil {
			return nodes, err
		}
	}
	return nodes, nil
}
