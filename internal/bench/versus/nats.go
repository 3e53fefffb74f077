package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
)

// natsSubject is a JetStream cluster with one replicated stream per partition.
type natsSubject struct {
	inProcess bool // clients connect through a pipe instead of TCP
	processes bool // each server is a process, whose CPU and memory are not counted
	remote    bool // clients have the same delay as servers
	stale     bool // the cell allows reads that are not linearizable

	network
	routes
	servers  []*server.Server
	commands []*exec.Cmd
	clients  []jetstream.JetStream // by node
	streams  []string              // by partition; also the stream's subject
}

// natsTimeout bounds a request, which JetStream may drop while it has no leader.
const natsTimeout = time.Second

func (s *natsSubject) Note(durable bool) string {
	note := "nats-server " + moduleVersion("github.com/nats-io/nats-server/v2") +
		"; one replicated file stream per partition; client connected to the leader's server"
	if s.inProcess {
		note += " through a pipe"
	} else {
		note += " over loopback TCP"
	}
	if s.remote {
		note += ", with the servers' delay"
	}
	if s.stale {
		note += "; Get asks any one replica, and is not linearizable"
	}
	if s.processes {
		note += "; one process per server"
	}
	if durable {
		note += "; sync_interval=always, which syncs the raft log before the ack"
	} else {
		note += "; default sync_interval, not synced before the ack"
	}
	return note + fmt.Sprintf("; readers are unreplicated pull consumers without acks that prefetch %d", natsPrefetch)
}

func (s *natsSubject) CallFromClient() { s.remote = true }

func (s *natsSubject) Start(ctx context.Context, dir string, nodes, partitions int, durable bool) error {
	if s.remote && s.inProcess {
		return fmt.Errorf("a pipe has no delay, use nats-tcp: %w", errors.ErrUnsupported)
	}

	s.routes = newRoutes(nodes, partitions)
	addrs, err := addresses(dir, 2*nodes)
	if err != nil {
		return err
	}
	public, err := s.expose(addrs[nodes:])
	if err != nil {
		return err
	}

	for i := range nodes {
		node := natsNode{
			Name:      nodeName(i),
			Dir:       filepath.Join(dir, nodeName(i)),
			Client:    addrs[i],
			Cluster:   addrs[nodes+i],
			Advertise: public[i],
			Routes:    public,
			Sync:      durable,
			TLS:       s.credentials,
		}
		if err := s.startNode(node); err != nil {
			return err
		}
	}

	forClients := addrs[:nodes]
	if s.remote {
		if forClients, err = s.expose(forClients); err != nil {
			return err
		}
	}
	for i := range nodes {
		if err := retry(ctx, natsTimeout, func(context.Context) error { return s.connect(i, forClients[i]) }); err != nil {
			return err
		}
	}

	// JetStream answers once it has a metadata leader.
	err = retry(ctx, natsTimeout/5, func(ctx context.Context) error {
		_, err := s.clients[0].AccountInfo(ctx)
		return err
	})
	if err != nil {
		return err
	}

	for p := range partitions {
		s.streams = append(s.streams, fmt.Sprint("p", p))
	}
	var creators errgroup.Group
	creators.SetLimit(8)
	for p, name := range s.streams {
		config := jetstream.StreamConfig{Name: name, Storage: jetstream.FileStorage, Replicas: nodes}
		creators.Go(func() error {
			return retry(ctx, natsTimeout, func(ctx context.Context) error {
				stream, err := s.clients[0].CreateStream(ctx, config)
				if err != nil {
					return err
				}
				node, err := s.leaderOf(stream.CachedInfo().Cluster)
				s.leaders[p].Store(int32(node))
				return err
			})
		})
	}
	return creators.Wait()
}

func (s *natsSubject) startNode(node natsNode) error {
	if !s.processes {
		srv, err := node.start()
		if err == nil {
			s.servers = append(s.servers, srv)
		}
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	config, err := json.Marshal(node)
	if err != nil {
		return err
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), natsNodeVariable+"="+string(config))
	cmd.Stderr = os.Stderr
	if _, err := cmd.StdinPipe(); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	s.commands = append(s.commands, cmd)
	return nil
}

func (s *natsSubject) connect(node int, addr string) error {
	config, err := s.tlsConfig()
	if err != nil {
		return err
	}

	var options []nats.Option
	if s.inProcess {
		options = append(options, nats.InProcessServer(s.servers[node]))
	} else if config != nil {
		options = append(options, nats.Secure(config))
	}
	conn, err := nats.Connect(addr, options...)
	if err != nil {
		return err
	}
	client, err := jetstream.New(conn, jetstream.WithPublishAsyncMaxPending(1<<17))
	if err != nil {
		conn.Close()
		return err
	}
	s.clients = append(s.clients, client)
	return nil
}

// leaderOf returns the node that leads a stream or consumer.
func (s *natsSubject) leaderOf(cluster *jetstream.ClusterInfo) (int, error) {
	if len(s.clients) == 1 {
		return 0, nil
	}

	for node := range s.clients {
		if cluster != nil && cluster.Leader == nodeName(node) {
			return node, nil
		}
	}
	return 0, errors.New("no leader")
}

func (s *natsSubject) Produce(ctx context.Context, p int, value []byte) error {
	_, err := s.clients[s.leader(p)].Publish(ctx, s.streams[p], value, jetstream.WithRetryAttempts(0))
	return err
}

func (s *natsSubject) ProduceBatch(ctx context.Context, p int, values [][]byte) error {
	return s.Produce(ctx, p, pack(values))
}

func (s *natsSubject) ProduceAsync(_ context.Context, p int, value []byte) (Future, error) {
	f, err := s.clients[s.leader(p)].PublishAsync(s.streams[p], value)
	return natsFuture{f}, err
}

type natsFuture struct{ jetstream.PubAckFuture }

func (f natsFuture) Wait(ctx context.Context) error {
	select {
	case <-f.Ok():
		return nil
	case err := <-f.Err():
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *natsSubject) KillLeader(_ context.Context, p int) (string, error) {
	if !s.processes {
		return "", fmt.Errorf("an embedded server always transfers leadership, use nats-procs: %w", errors.ErrUnsupported)
	}
	return "kill -9", s.commands[s.dropLeader(p)].Process.Kill()
}

func (s *natsSubject) CloseLeader(_ context.Context, p int) (string, error) {
	if s.processes {
		return "", fmt.Errorf("graceful shutdown, use nats-tcp: %w", errors.ErrUnsupported)
	}
	s.servers[s.dropLeader(p)].Shutdown()
	return "Server.Shutdown", nil
}

func (s *natsSubject) Close() error {
	defer s.closeRelays()
	for _, client := range s.clients {
		client.Conn().Close()
	}
	s.killProcesses()
	var servers sync.WaitGroup
	for _, srv := range s.servers {
		servers.Go(func() { srv.Shutdown(); srv.WaitForShutdown() })
	}
	servers.Wait()
	return nil
}

func (s *natsSubject) killProcesses() {
	for _, cmd := range s.commands {
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()
	}
}

// natsNodeVariable names the environment variable that makes this program run one
// server of nats-procs. Its value is a natsNode in JSON.
const natsNodeVariable = "VERSUS_NATS_NODE"

// A natsNode is the configuration of one server.
type natsNode struct {
	Name, Dir       string
	Client, Cluster string   // listen addresses
	Advertise       string   // where other servers reach Cluster
	Routes          []string // advertised addresses of all servers
	Sync            bool
	TLS             credentials
}

func (n natsNode) start() (*server.Server, error) {
	client, clientErr := netip.ParseAddrPort(n.Client)
	cluster, clusterErr := netip.ParseAddrPort(n.Cluster)
	if err := errors.Join(clientErr, clusterErr); err != nil {
		return nil, err
	}

	config, err := n.TLS.tlsConfig()
	if err != nil {
		return nil, err
	}

	options := &server.Options{
		TLSConfig:          config,
		ServerName:         n.Name,
		Host:               client.Addr().String(),
		Port:               int(client.Port()),
		NoLog:              true,
		NoSigs:             true,
		JetStream:          true,
		StoreDir:           n.Dir,
		SyncAlways:         n.Sync,
		JetStreamMaxMemory: 1 << 30,
		JetStreamMaxStore:  60 << 30,
	}

	// A clustered server never becomes ready alone.
	if len(n.Routes) > 1 {
		options.Cluster = server.ClusterOpts{Name: "versus", Host: cluster.Addr().String(), Port: int(cluster.Port()), Advertise: n.Advertise}
		options.Cluster.TLSConfig = config
		for _, addr := range n.Routes {
			options.Routes = append(options.Routes, &url.URL{Scheme: "nats-route", Host: addr})
		}
	}

	srv, err := server.NewServer(options)
	if err == nil {
		srv.Start()
	}
	return srv, err
}

// runNATSNode runs a server until the parent process closes standard input.
func runNATSNode(config string) error {
	var node natsNode
	if err := json.Unmarshal([]byte(config), &node); err != nil {
		return err
	}
	if _, err := node.start(); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}
