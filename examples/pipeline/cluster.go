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

// configure returns the configurations of three nodes on loopback TCP.
func configure(dir string) ([]stele.Config, error) {
	peers := make([]stele.Peer, 3)
	configs := make([]stele.Config, len(peers))
	for i := range peers {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		name := fmt.Sprint("node-", i)
		peers[i] = stele.Peer{Name: name, Addr: listener.Addr().String()}
		configs[i] = stele.Config{
			Name:           name,
			Dir:            filepath.Join(dir, name),
			Listener:       listener,
			InitialMembers: peers,
			LogHandler:     slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}),
			JournalBytes:   4 << 20,
			DiskReserve:    1 << 20, // small, for a temporary directory
		}
	}
	return configs, nil
}

// reopen starts a stopped node on its previous address.
func reopen(ctx context.Context, config stele.Config) (*stele.Node, error) {
	config.Listen = config.Listener.Addr().String()
	config.Listener = nil
	return stele.Open(ctx, config)
}
