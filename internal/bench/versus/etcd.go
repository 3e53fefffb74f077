package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
)

// etcdSubject is an embedded etcd cluster. It has one raft group; a partition is a key
// prefix, and a record is a new key.
type etcdSubject struct {
	inProcess bool // call the server directly instead of through gRPC
	remote    bool // clients have the same delay as servers

	network
	routes  // of the one group
	durable bool
	cluster []string // each member's name=URL
	members []*embed.Etcd
	clients []*clientv3.Client // by node
	next    []atomic.Uint64    // by partition
}

func (s *etcdSubject) Note(durable bool) string {
	note := "etcd " + moduleVersion("go.etcd.io/etcd/server/v3") + "; one group for all partitions; a new key per record; default timeouts"
	if s.inProcess {
		note += "; called in process on the leader"
	} else {
		note += "; gRPC client connected to the leader"
	}
	if s.remote {
		note += ", with the servers' delay"
	}
	if !durable {
		return note + "; UnsafeNoFsync"
	}
	return note + "; WAL synced before the ack"
}

func (s *etcdSubject) CallFromClient() { s.remote = true }

func (s *etcdSubject) Start(ctx context.Context, dir string, nodes, partitions int, durable bool) error {
	if s.remote && s.inProcess {
		return fmt.Errorf("a direct call has no delay, use etcd-grpc: %w", errors.ErrUnsupported)
	}

	s.routes = newRoutes(nodes, 1)
	s.members = make([]*embed.Etcd, nodes)
	s.next = make([]atomic.Uint64, partitions)

	addrs, err := addresses(dir, 2*nodes)
	if err != nil {
		return err
	}
	public, err := s.expose(addrs[nodes:])
	if err != nil {
		return err
	}

	s.durable = durable
	for i := range nodes {
		s.cluster = append(s.cluster, nodeName(i)+"="+s.url(public[i]).String())
	}

	var starters errgroup.Group
	for i := range nodes {
		config := s.config(nodeName(i), filepath.Join(dir, nodeName(i)), addrs[i], addrs[nodes+i], public[i])
		starters.Go(func() (err error) {
			s.members[i], err = startEtcd(ctx, config)
			return err
		})
	}
	if err := starters.Wait(); err != nil {
		return err
	}

	forClients := addrs[:nodes]
	if s.remote {
		if forClients, err = s.expose(forClients); err != nil {
			return err
		}
	}

	return s.connect(ctx, forClients)
}

// connect creates a client for each member, at the given addresses, and finds the leader.
func (s *etcdSubject) connect(ctx context.Context, addrs []string) (err error) {
	for i, member := range s.members {
		var client *clientv3.Client
		if s.inProcess {
			client = v3client.New(member.Server)
		} else if client, err = s.dial(addrs[i]); err != nil {
			return err
		}
		s.clients = append(s.clients, client)
	}

	return s.Refresh(ctx, 0)
}

// config returns the settings of a member that listens at client and peer, and whose peers reach it at public.
func (s *etcdSubject) config(name, dir, client, peer, public string) *embed.Config {
	c := embed.NewConfig()
	c.Name = name
	c.Dir = dir
	c.InitialCluster = strings.Join(s.cluster, ",")
	c.ListenClientUrls = []url.URL{*s.url(client)}
	c.ListenPeerUrls = []url.URL{*s.url(peer)}
	c.AdvertiseClientUrls = c.ListenClientUrls
	c.AdvertisePeerUrls = []url.URL{*s.url(public)}
	c.QuotaBackendBytes = 32 << 30
	c.MaxTxnOps = 1024
	c.UnsafeNoFsync = !s.durable
	c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())

	if s.encrypted() {
		c.PeerTLSInfo.CertFile = s.CertFile
		c.PeerTLSInfo.KeyFile = s.KeyFile
		c.PeerTLSInfo.TrustedCAFile = s.CertFile
		c.PeerTLSInfo.ClientCertAuth = true
		c.ClientTLSInfo = c.PeerTLSInfo
	}
	return c
}

func (s *etcdSubject) url(addr string) *url.URL {
	if s.encrypted() {
		return &url.URL{Scheme: "https", Host: addr}
	}
	return &url.URL{Scheme: "http", Host: addr}
}

func (s *etcdSubject) dial(addr string) (*clientv3.Client, error) {
	config, err := s.tlsConfig()
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{Endpoints: []string{addr}, TLS: config, Logger: zap.NewNop()})
}

// startEtcd waits until a member is ready. If it returns a member with an error, the caller must close it.
func startEtcd(ctx context.Context, config *embed.Config) (*embed.Etcd, error) {
	member, err := embed.StartEtcd(config)
	if err != nil {
		return nil, err
	}

	select {
	case <-member.Server.ReadyNotify():
		return member, nil
	case <-ctx.Done():
		return member, ctx.Err()
	}
}

func (s *etcdSubject) Refresh(ctx context.Context, _ int) error {
	return s.findLeader(ctx, 0, func(node int) bool {
		server := s.members[node].Server
		return server.Leader() == server.MemberID()
	})
}

func (s *etcdSubject) client() *clientv3.Client { return s.clients[s.leader(0)] }

func (s *etcdSubject) newKey(p int) string { return etcdKey(p, s.next[p].Add(1)) }

func etcdKey(p int, sequence uint64) string { return fmt.Sprintf("%04d/%012x", p, sequence) }

func (s *etcdSubject) Produce(ctx context.Context, p int, value []byte) error {
	for key := s.newKey(p); ; {
		if _, err := s.client().Put(ctx, key, string(value)); !errors.Is(err, rpctypes.ErrTooManyRequests) {
			return err
		}
		if err := sleep(ctx, 500*time.Microsecond); err != nil {
			return err
		}
	}
}

func (s *etcdSubject) ProduceBatch(ctx context.Context, p int, values [][]byte) error {
	puts := make([]clientv3.Op, len(values))
	for i, v := range values {
		puts[i] = clientv3.OpPut(s.newKey(p), string(v))
	}
	_, err := s.client().Txn(ctx).Then(puts...).Commit()
	return err
}

func (s *etcdSubject) Consume(ctx context.Context, p int, n int64) (records, bytes int64, err error) {
	// A closed range, because etcd counts all keys of a range even if it has a limit.
	const page = 128
	for from := int64(1); from <= n; from += page {
		end := etcdKey(p, uint64(min(from+page, n+1)))
		response, err := s.client().Get(ctx, etcdKey(p, uint64(from)), clientv3.WithRange(end), clientv3.WithSerializable())
		if err != nil {
			return records, bytes, err
		}
		for _, kv := range response.Kvs {
			records++
			bytes += int64(len(kv.Value))
		}
	}
	return records, bytes, nil
}

func (s *etcdSubject) KillLeader(context.Context, int) (string, error) {
	s.members[s.dropLeader(0)].Server.HardStop()
	return "EtcdServer.HardStop, which does not transfer leadership", nil
}

func (s *etcdSubject) CloseLeader(context.Context, int) (string, error) {
	s.members[s.dropLeader(0)].Server.Stop()
	return "EtcdServer.Stop", nil
}

func (s *etcdSubject) Close() error {
	defer s.closeRelays()
	for _, client := range s.clients {
		client.Close()
	}
	var closers sync.WaitGroup
	for _, member := range s.members {
		if member != nil {
			closers.Go(member.Close)
		}
	}
	closers.Wait()
	return nil
}
