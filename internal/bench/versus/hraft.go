package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"golang.org/x/sync/errgroup"
)

// hraftSubject is a hashicorp/raft cluster. The library runs a single group, so each
// partition has its own instances, logs and transports.
type hraftSubject struct {
	inMemory bool // use the in-memory transport instead of TCP

	network
	routes
	replicas [][]*hraftReplica // by partition and node
}

type hraftReplica struct {
	*raft.Raft
	store     hraftStore
	transport hraftTransport
}

type hraftStore interface {
	raft.LogStore
	raft.StableStore
}

type hraftTransport interface {
	raft.Transport
	raft.WithClose
}

// hraftBatch is the maximum number of entries in a request, and the size of the log cache.
const hraftBatch = 512

func (s *hraftSubject) Note(durable bool) string {
	store := "in-memory store, nothing written"
	if durable {
		store = "raft-wal " + moduleVersion("github.com/hashicorp/raft-wal") + ", synced before the ack"
	}
	return fmt.Sprintf("hashicorp/raft %s; called in process on the leader; an empty state machine; no snapshots; default timeouts; "+
		"BatchApplyCh, MaxAppendEntries=%d and a LogCache of that size; %s; %s",
		moduleVersion("github.com/hashicorp/raft"), hraftBatch, store, transportNote(s.inMemory))
}

func (s *hraftSubject) Start(ctx context.Context, dir string, nodes, partitions int, durable bool) error {
	if s.inMemory && s.delay > 0 {
		return fmt.Errorf("a delay without sockets: %w", errors.ErrUnsupported)
	}
	s.routes = newRoutes(nodes, partitions)
	s.replicas = make([][]*hraftReplica, partitions)
	addrs, err := addresses(dir, nodes*partitions)
	if err != nil {
		return err
	}
	for p := range partitions {
		if err := s.startGroup(filepath.Join(dir, fmt.Sprint("p", p)), p, addrs[p*nodes:][:nodes], durable); err != nil {
			return err
		}
	}
	for p := range partitions {
		if err := s.Refresh(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

func (s *hraftSubject) startGroup(dir string, p int, addrs []string, durable bool) error {
	public, err := s.expose(addrs)
	if err != nil {
		return err
	}
	var members raft.Configuration
	for i, addr := range public {
		member := raft.Server{ID: raft.ServerID(nodeName(i)), Address: raft.ServerAddress(addr)}
		replica, err := s.startReplica(filepath.Join(dir, nodeName(i)), addrs[i], member, durable)
		if err != nil {
			return err
		}
		members.Servers = append(members.Servers, member)
		s.replicas[p] = append(s.replicas[p], replica)
	}
	for _, from := range s.replicas[p] {
		if t, ok := from.transport.(*raft.InmemTransport); ok {
			for _, to := range s.replicas[p] {
				t.Connect(to.transport.LocalAddr(), to.transport)
			}
		}
	}
	if err := s.replicas[p][0].BootstrapCluster(members).Error(); err != raft.ErrCantBootstrap {
		return err
	}
	return nil // the group was reopened
}

func (s *hraftSubject) startReplica(dir, listen string, member raft.Server, durable bool) (_ *hraftReplica, err error) {
	logger := hclog.NewNullLogger()
	r := &hraftReplica{store: raft.NewInmemStore()}
	if durable {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, err
		}
		// Segments are preallocated, so the default size is too large for many groups.
		segmentSize := min(max(256*mib/len(s.replicas), mib), wal.DefaultSegmentSize)
		if r.store, err = wal.Open(dir, wal.WithSegmentSize(segmentSize), wal.WithLogger(logger)); err != nil {
			return nil, err
		}
	}

	if s.inMemory {
		_, r.transport = raft.NewInmemTransportWithTimeout(member.Address, 2*time.Second)
	} else {
		streams, err := s.listen(listen, member.Address)
		if err != nil {
			return nil, err
		}
		r.transport = raft.NewNetworkTransportWithLogger(streams, 3, 10*time.Second, logger)
	}

	cache, err := raft.NewLogCache(hraftBatch, r.store)
	if err != nil {
		return nil, err
	}

	c := raft.DefaultConfig()
	c.LocalID = member.ID
	c.Logger = logger
	c.NoLegacyTelemetry = true
	c.BatchApplyCh = true
	c.MaxAppendEntries = hraftBatch
	c.SnapshotThreshold = 1 << 60
	c.SnapshotInterval = 24 * time.Hour
	r.Raft, err = raft.NewRaft(c, emptyFSM{}, cache, r.store, raft.NewDiscardSnapshotStore(), r.transport)
	return r, err
}

// hraftStreams is a raft.StreamLayer over TCP. The library's own has no TLS.
type hraftStreams struct {
	net.Listener
	advertise net.Addr
	tls       *tls.Config // nil for clear text
}

func (s *hraftSubject) listen(addr string, advertise raft.ServerAddress) (streams hraftStreams, err error) {
	streams.advertise = net.TCPAddrFromAddrPort(netip.MustParseAddrPort(string(advertise)))
	if streams.tls, err = s.tlsConfig(); err != nil {
		return streams, err
	}

	if streams.tls != nil {
		streams.Listener, err = tls.Listen("tcp", addr, streams.tls)
	} else {
		streams.Listener, err = net.Listen("tcp", addr)
	}
	return streams, err
}

func (s hraftStreams) Addr() net.Addr { return s.advertise }

func (s hraftStreams) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: timeout}
	if s.tls != nil {
		return tls.DialWithDialer(dialer, "tcp", string(addr), s.tls)
	}
	return dialer.Dial("tcp", string(addr))
}

func (s *hraftSubject) Refresh(ctx context.Context, p int) error {
	return s.findLeader(ctx, p, func(node int) bool { return s.replicas[p][node].State() == raft.Leader })
}

func (s *hraftSubject) Produce(ctx context.Context, p int, value []byte) error {
	future := s.replicas[p][s.leader(p)].Apply(value, 0)
	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > probeTimeout {
		return future.Error()
	}
	// With BatchApplyCh, the future of a replica that is stopping may never complete.
	// Only a probe can meet one, so other writes avoid the cost of a goroutine.
	done := make(chan error, 1)
	go func() { done <- future.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *hraftSubject) ProduceAsync(_ context.Context, p int, value []byte) (Future, error) {
	return hraftFuture{s.replicas[p][s.leader(p)].Apply(value, 0)}, nil
}

type hraftFuture struct{ raft.ApplyFuture }

func (f hraftFuture) Wait(context.Context) error { return f.Error() }

func (s *hraftSubject) ProduceBatch(ctx context.Context, p int, values [][]byte) error {
	return s.Produce(ctx, p, pack(values))
}

// Consume scans the leader's log store, because the library has no reader.
func (s *hraftSubject) Consume(_ context.Context, p int, n int64) (records, bytes int64, err error) {
	store := s.replicas[p][s.leader(p)].store
	for index := uint64(1); records < n; index++ {
		var entry raft.Log
		if err := store.GetLog(index, &entry); err != nil {
			return records, bytes, err
		}
		if entry.Type == raft.LogCommand {
			records++
			bytes += int64(len(entry.Data))
		}
	}
	return records, bytes, nil
}

func (s *hraftSubject) KillLeader(_ context.Context, p int) (string, error) {
	replica := s.replicas[p][s.dropLeader(p)]
	err := replica.transport.Close()
	replica.Shutdown()
	return "transport closed, then Raft.Shutdown", err
}

func (s *hraftSubject) CloseLeader(_ context.Context, p int) (string, error) {
	replica := s.replicas[p][s.dropLeader(p)]
	defer replica.Shutdown()
	return "LeadershipTransfer, then Raft.Shutdown", replica.LeadershipTransfer().Error()
}

func (s *hraftSubject) Close() error {
	defer s.closeRelays()
	var closers errgroup.Group
	for _, group := range s.replicas {
		for _, r := range group {
			closers.Go(func() error {
				err := errors.Join(r.Shutdown().Error(), r.transport.Close())
				if store, ok := r.store.(io.Closer); ok {
					err = errors.Join(err, store.Close())
				}
				return err
			})
		}
	}
	return closers.Wait()
}

type emptyFSM struct{}

func (emptyFSM) Apply(*raft.Log) any                 { return nil }
func (emptyFSM) ApplyBatch(logs []*raft.Log) []any   { return make([]any, len(logs)) }
func (emptyFSM) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.ErrUnsupported }
func (emptyFSM) Restore(r io.ReadCloser) error       { return r.Close() }
