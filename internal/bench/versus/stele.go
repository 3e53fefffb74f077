package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/service"
)

const steleTopic = "versus"

// codecs maps the names accepted by -codec to settings.
var codecs = map[string]stele.Codec{"auto": stele.CodecAuto, "s2": stele.CodecS2, "zstd": stele.CodecZstd}

// steleSubject is a Stele cluster with default settings and one topic.
type steleSubject struct {
	codec    stele.Codec
	prefetch int
	stale    bool
	remote   bool // calls come from client

	impatient bool // Start waits for nothing that a first write would not wait for
	grows     bool // the topic gets replicas on nodes that join
	passive   bool // AddNodes only watches the growth, as in a service that never calls WaitInSync

	network
	routes
	configs   []stele.Config
	nodes     []*stele.Node
	client    *stele.Node
	callers   []*stele.Node     // by node: the node itself, or client
	producers []*stele.Producer // of callers
	services  []*service.Service
	gateway   int // the node of ProduceKeyed and Tail
	creation  time.Duration
}

func (s *steleSubject) Note(bool) string {
	compression := "without compression"
	if s.codec != stele.CodecNone {
		compression = "with the codec " + s.codec.String()
	}
	if s.remote {
		return "Stele with default settings; one topic; one diskless client with an idempotent producer " + compression +
			"; journal synced on a quorum before the ack; loopback TCP"
	}
	return "Stele with default settings; one topic; an idempotent producer " + compression +
		" on each node, called in process; journal synced on a quorum before the ack; loopback TCP; " +
		"keyed writes and the live consumer use a node that does not lead partition 0"
}

func (s *steleSubject) Start(ctx context.Context, dir string, nodes, partitions int, durable bool) error {
	if !durable {
		return fmt.Errorf("unsynced writes: %w", errors.ErrUnsupported)
	}

	s.routes = newRoutes(nodes, partitions)
	addrs, err := addresses(dir, nodes)
	if err != nil {
		return err
	}
	public, err := s.expose(addrs)
	if err != nil {
		return err
	}

	var peers []stele.Peer
	for i, addr := range public {
		peers = append(peers, stele.Peer{Name: nodeName(i), Addr: addr})
	}

	for i, peer := range peers {
		s.configs = append(s.configs, stele.Config{
			Cluster:        "versus",
			Name:           peer.Name,
			Dir:            filepath.Join(dir, peer.Name),
			Listen:         addrs[i],
			InitialMembers: peers,
			Secret:         s.Secret,
		})
		node, err := stele.Open(ctx, s.configs[i])
		if err != nil {
			return err
		}
		s.nodes = append(s.nodes, node)
	}

	if err := s.waitReady(ctx); err != nil {
		return err
	}
	if err := s.openCallers(ctx, public); err != nil {
		return err
	}

	config := stele.TopicConfig{Partitions: uint32(partitions), Replicas: uint32(nodes)}
	if s.grows {
		config.Replicas = 0
	}

	start := time.Now()
	if err := s.createTopic(ctx, config); err != nil || s.impatient {
		return err
	}

	// The cost of Status grows with the number of partitions.
	interval := 5*time.Millisecond + time.Duration(partitions)*20*time.Microsecond
	err = poll(ctx, interval, func() bool { return s.updateLeaders() >= partitions })
	s.gateway = s.follower(0)
	s.creation = time.Since(start)
	return err
}

// waitReady waits until all nodes are ready and, unless s is impatient, use the newest protocol.
func (s *steleSubject) waitReady(ctx context.Context) error {
	for _, node := range s.nodes {
		if err := node.WaitReady(ctx); err != nil {
			return err
		}
		if s.impatient {
			continue
		}

		// A new cluster starts at an older version with a slower protocol.
		// ListGroups waits until this node has seen version 4.
		if _, err := node.ListGroups(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (s *steleSubject) CallFromClient() { s.remote = true }

// openCallers chooses where the calls for each node are made, and creates the producers there.
func (s *steleSubject) openCallers(ctx context.Context, addrs []string) (err error) {
	s.callers = s.nodes
	if s.remote {
		s.client, err = stele.Connect(ctx, stele.ClientConfig{Cluster: "versus", Addrs: addrs, Secret: s.Secret})
		if err != nil {
			return err
		}
		s.callers = slices.Repeat([]*stele.Node{s.client}, len(s.nodes))
	}

	producers := map[*stele.Node]*stele.Producer{}
	for _, caller := range s.callers {
		if producers[caller] == nil {
			producers[caller], err = caller.NewProducer(stele.ProducerConfig{Codec: s.codec})
			if err != nil {
				return err
			}
		}
		s.producers = append(s.producers, producers[caller])
	}
	return nil
}

// createTopic retries a call that timed out, as a large topic's can on a busy machine.
func (s *steleSubject) createTopic(ctx context.Context, config stele.TopicConfig) error {
	for {
		_, err := s.nodes[0].EnsureTopic(ctx, steleTopic, config)
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
}

func (s *steleSubject) CreateTime() time.Duration { return s.creation }

// updateLeaders returns the number of partitions that have a leader.
func (s *steleSubject) updateLeaders() (n int) {
	for i, node := range s.nodes {
		for _, p := range node.Status().Partitions {
			if p.Topic == steleTopic && p.Role.IsLeader() && p.Readable {
				s.leaders[p.Partition].Store(int32(i))
				n++
			}
		}
	}
	return n
}

func (s *steleSubject) Produce(ctx context.Context, p int, value []byte) error {
	_, err := s.producers[s.leader(p)].ProduceTo(ctx, steleTopic, uint32(p), stele.Record{Value: value})
	return err
}

func (s *steleSubject) ProduceBatch(ctx context.Context, p int, values [][]byte) error {
	records := make([]stele.Record, len(values))
	for i, v := range values {
		records[i].Value = v
	}
	_, err := s.producers[s.leader(p)].ProduceTo(ctx, steleTopic, uint32(p), records...)
	return err
}

func (s *steleSubject) ProduceAsync(ctx context.Context, p int, value []byte) (Future, error) {
	f := steleFutures.Get().(*steleFuture)
	s.producers[s.leader(p)].ProduceToAsync(ctx, steleTopic, uint32(p), stele.Record{Value: value}, f.done)
	return f, nil
}

func (s *steleSubject) ProduceKeyed(ctx context.Context, key, value []byte, done func(error)) {
	s.producers[s.gateway].ProduceAsync(ctx, steleTopic, stele.Record{Key: key, Value: value}, func(_ stele.Position, err error) { done(err) })
}

type steleFuture struct {
	result chan error
	done   func(stele.Position, error)
}

var steleFutures = sync.Pool{New: func() any {
	f := &steleFuture{result: make(chan error, 1)}
	f.done = func(_ stele.Position, err error) { f.result <- err }
	return f
}}

func (f *steleFuture) Wait(ctx context.Context) error {
	select {
	case err := <-f.result:
		steleFutures.Put(f)
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *steleSubject) KillLeader(_ context.Context, p int) (string, error) {
	s.nodes[s.dropLeader(p)].Abort()
	return "Node.Abort, which transfers and flushes nothing", nil
}

func (s *steleSubject) CloseLeader(ctx context.Context, p int) (string, error) {
	return "Node.Close", s.nodes[s.dropLeader(p)].Close(ctx)
}

func (s *steleSubject) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	defer s.closeRelays()
	var errs []error
	for _, started := range s.services {
		errs = append(errs, started.Stop(ctx))
	}
	if s.client != nil {
		errs = append(errs, s.client.Close(ctx))
	}

	var closers errgroup.Group
	for _, node := range s.nodes {
		closers.Go(func() error { return node.Close(ctx) })
	}
	return errors.Join(append(errs, closers.Wait())...)
}
