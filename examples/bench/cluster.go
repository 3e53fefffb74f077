//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/storage"
)

const (
	topicName = "bench"
	patience  = 2 * time.Minute // the timeout of each wait
)

// cluster holds the nodes in this process and the tally of their records.
type cluster struct {
	cell
	dir     string
	files   *countingFS
	members []*member
	sent    []tally // by partition: what was acknowledged
}

// member is one node; node is nil while it is down.
type member struct {
	cfg      stele.Config
	node     *stele.Node
	producer *stele.Producer
	registry *prometheus.Registry
}

// startCluster returns a cluster whose topic has a leader in each partition.
func startCluster(ctx context.Context, c cell) (*cluster, error) {
	dir, err := os.MkdirTemp(c.dir, "stele-bench-")
	if err != nil {
		return nil, err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}

	k := &cluster{cell: c, dir: dir, files: &countingFS{FS: storage.DiskFS()}, sent: make([]tally, c.Partitions)}
	if err := k.start(ctx); err != nil {
		return nil, errors.Join(err, k.remove())
	}
	return k, nil
}

func (k *cluster) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	var peers []stele.Peer
	var listeners []net.Listener
	for i := range k.Nodes {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		listeners = append(listeners, l)
		peers = append(peers, stele.Peer{Name: fmt.Sprintf("node-%d", i+1), Addr: l.Addr().String()})
	}

	for i, p := range peers {
		m := &member{cfg: stele.Config{
			Cluster:        "bench",
			Name:           p.Name,
			Dir:            filepath.Join(k.dir, p.Name),
			InitialMembers: peers,
			LogHandler:     slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}),
			FS:             k.files,
			Tick:           k.tick,
		}}
		k.members = append(k.members, m)
		if err := m.open(ctx, listeners[i]); err != nil {
			return err
		}
	}
	if err := k.waitReady(ctx); err != nil {
		return err
	}

	// The topic needs no retention, because its directories are removed after the run.
	_, err := k.members[0].node.CreateTopic(ctx, topicName, stele.TopicConfig{Partitions: uint32(k.Partitions), Replicas: uint32(k.Nodes)})
	if err != nil {
		return err
	}
	return k.waitLeaders(ctx)
}

// open opens the node; listener is nil after the first time.
func (m *member) open(ctx context.Context, listener net.Listener) (err error) {
	m.registry = prometheus.NewRegistry()
	cfg := m.cfg
	cfg.Listener = listener
	cfg.Metrics = m.registry
	m.node, err = stele.Open(ctx, cfg)
	return err
}

func (m *member) waitReady(ctx context.Context) (err error) {
	if err := m.node.WaitReady(ctx); err != nil {
		return err
	}
	m.producer, err = m.node.NewProducer(stele.ProducerConfig{})
	return err
}

func (k *cluster) waitReady(ctx context.Context) error {
	for _, m := range k.members {
		if err := m.waitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// leaders returns the leader of each partition, or nil for a partition without one.
func (k *cluster) leaders() []*member {
	leaders := make([]*member, k.Partitions)
	for _, m := range k.members {
		if m.node == nil {
			continue
		}
		for _, p := range m.node.Status().Partitions {
			if p.Role.IsLeader() && p.Readable {
				leaders[p.Partition] = m
			}
		}
	}
	return leaders
}

func (k *cluster) waitLeaders(ctx context.Context) error {
	for {
		missing := 0
		for _, m := range k.leaders() {
			if m == nil {
				missing++
			}
		}
		if missing == 0 {
			return nil
		}

		select {
		case <-time.After(2 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("%d of %d partitions have no leader: %w", missing, k.Partitions, ctx.Err())
		}
	}
}

// routes returns the member through which the records of each partition go.
func (k *cluster) routes() []*member {
	routes := k.leaders()
	if k.Via == "leader" {
		return routes
	}

	for p, leader := range routes {
		for i := range k.members {
			if m := k.members[(p+i)%len(k.members)]; m != leader {
				routes[p] = m
			}
		}
	}
	return routes
}

// close closes the nodes gracefully, so that they can be reopened.
func (k *cluster) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()

	var errs []error
	for _, m := range k.members {
		if m.producer != nil {
			errs = append(errs, m.producer.Close(ctx))
			m.producer = nil
		}
	}

	for _, m := range k.members {
		if m.node != nil {
			errs = append(errs, m.node.Close(ctx))
			m.node = nil
		}
	}
	return errors.Join(errs...)
}

// reopen opens all nodes again and waits until they serve.
func (k *cluster) reopen(ctx context.Context) error {
	for _, m := range k.members {
		if err := m.open(ctx, nil); err != nil {
			return err
		}
	}
	if err := k.waitReady(ctx); err != nil {
		return err
	}
	return k.waitLeaders(ctx)
}

// remove deletes the cluster. It aborts the nodes, because no leadership needs to be transferred.
func (k *cluster) remove() error {
	for _, m := range k.members {
		if m.node != nil {
			m.node.Abort()
		}
	}
	return os.RemoveAll(k.dir)
}
