package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/mirror"
)

// A Mirrorer copies its partitions to others, which are as durable.
type Mirrorer interface {
	// PrepareMirror creates what the copies need, in dir if they need a cluster of their own.
	PrepareMirror(ctx context.Context, dir string) (Mirror, error)
}

// A Mirror is a copy that has not begun.
type Mirror interface {
	// Copy returns once each of the copies has so many records.
	Copy(ctx context.Context, perPartition int64) error
	Close() error
}

// mirrorPoll is how often a copy is asked for its size.
const mirrorPoll = 10 * time.Millisecond

// mirror writes a backlog, and measures the time to copy it.
func (r *run) mirror(ctx context.Context) error {
	mirrorer, err := as[Mirrorer](r.subject)
	if err != nil {
		return err
	}
	n, err := r.fill(ctx)
	if err != nil {
		return err
	}

	m, err := mirrorer.PrepareMirror(ctx, filepath.Join(r.dir, "mirror"))
	if err != nil {
		return err
	}

	resetPeakRSS()
	meter := startMeter(r.dir)
	err = m.Copy(ctx, n)
	r.setUsage(meter(), n*int64(r.Partitions))
	return errors.Join(err, m.Close())
}

// steleMirror pushes to a second cluster.
type steleMirror struct{ from, to *steleSubject }

func (s *steleSubject) PrepareMirror(ctx context.Context, dir string) (Mirror, error) {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}

	m := steleMirror{from: s, to: &steleSubject{}}
	m.to.Encrypt(s.credentials)
	if err := m.to.Start(ctx, dir, len(s.nodes), len(s.leaders), true); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

func (m steleMirror) Copy(ctx context.Context, perPartition int64) error {
	remote := mirror.Dial(stele.ClientConfig{Cluster: "versus", Addrs: []string{m.to.nodes[0].Addr()}})
	defer remote.Close()
	go remote.Push(ctx, m.from.nodes[0], mirror.Config{Topic: steleTopic}) // until Close

	return poll(ctx, mirrorPoll, func() bool {
		offsets, err := m.to.nodes[0].Offsets(ctx, steleTopic)
		for _, o := range offsets {
			if int64(o.End) < perPartition {
				return false
			}
		}
		return err == nil
	})
}

func (m steleMirror) Close() error { return m.to.Close() }

// natsMirror adds a stream with a source for each partition. They are in the same cluster, which spares them a leaf node's hop.
type natsMirror struct{ *natsSubject }

func (s *natsSubject) PrepareMirror(context.Context, string) (Mirror, error) {
	return natsMirror{s}, nil
}

func (m natsMirror) Copy(ctx context.Context, perPartition int64) error {
	var copies []jetstream.Stream
	for _, name := range m.streams {
		stream, err := m.clients[0].CreateStream(ctx, jetstream.StreamConfig{
			Name:     "copy-" + name,
			Storage:  jetstream.FileStorage,
			Replicas: len(m.clients),
			Sources:  []*jetstream.StreamSource{{Name: name}},
		})
		if err != nil {
			return fmt.Errorf("create the copy of %s: %w", name, err)
		}
		copies = append(copies, stream)
	}

	return poll(ctx, mirrorPoll, func() bool {
		for _, stream := range copies {
			if info, err := stream.Info(ctx); err != nil || int64(info.State.Msgs) < perPartition {
				return false
			}
		}
		return true
	})
}

func (natsMirror) Close() error { return nil }
