package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"
	"time"

	"github.com/lni/dragonboat/v3"
	"github.com/lni/dragonboat/v3/client"
	"github.com/lni/dragonboat/v3/config"
	"github.com/lni/dragonboat/v3/logger"
	chantransport "github.com/lni/dragonboat/v3/plugin/chan"
	"github.com/lni/dragonboat/v3/statemachine"
)

// dragonboatSubject is a dragonboat cluster with one raft group per partition. It
// cannot read its log.
type dragonboatSubject struct {
	inMemory   bool // use channels instead of TCP
	smallStore bool // use the small-memory log store instead of the default
	sharded    bool // use the default 16 logs instead of one, whose syncs all groups share

	network
	routes
	hosts    []*dragonboat.NodeHost
	sessions [][]*client.Session // by partition and node
}

func init() {
	loggers := []string{"dragonboat", "raft", "rsm", "transport", "logdb", "config", "raftpb", "server", "utils", "settings", "pebblekv"}
	for _, name := range loggers {
		logger.GetLogger(name).SetLevel(logger.CRITICAL)
	}
}

func (s *dragonboatSubject) expertConfig() config.ExpertConfig {
	c := config.GetDefaultExpertConfig()
	if s.smallStore {
		c.LogDB = config.GetSmallMemLogDBConfig()
	}
	if !s.sharded {
		c.LogDB.Shards = 1
		c.Engine.ExecShards = 1
	}
	if s.inMemory {
		c.TransportFactory = &chanTransportFactory{}
	}
	return c
}

func (s *dragonboatSubject) Note(bool) string {
	c := s.expertConfig()
	return fmt.Sprintf("dragonboat %s; one group per partition, called in process on the leader; a state machine that only counts; "+
		"no snapshots; Pebble log store with Shards=%d, ExecShards=%d and %d MiB write buffers, synced before the ack; "+
		"100 ms heartbeats, 1 s election timeout; %s",
		moduleVersion("github.com/lni/dragonboat/v3"), c.LogDB.Shards, c.Engine.ExecShards, c.LogDB.KVWriteBufferSize/mib,
		transportNote(s.inMemory))
}

func transportNote(inMemory bool) string {
	if inMemory {
		return "in-memory transport"
	}
	return "loopback TCP"
}

func (s *dragonboatSubject) Start(ctx context.Context, dir string, nodes, partitions int, durable bool) error {
	if !durable {
		return fmt.Errorf("unsynced writes: %w", errors.ErrUnsupported)
	}

	if s.inMemory && s.delay > 0 {
		return fmt.Errorf("delay without TCP: %w", errors.ErrUnsupported)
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

	members := map[uint64]dragonboat.Target{}
	for i, addr := range public {
		members[uint64(i+1)] = addr
		host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
			NodeHostDir:    filepath.Join(dir, nodeName(i)),
			RTTMillisecond: 100,
			RaftAddress:    addr,
			ListenAddress:  addrs[i],
			Expert:         s.expertConfig(),
			MutualTLS:      s.encrypted(),
			CAFile:         s.CertFile,
			CertFile:       s.CertFile,
			KeyFile:        s.KeyFile,
		})
		if err != nil {
			return err
		}
		s.hosts = append(s.hosts, host)
	}

	s.sessions = make([][]*client.Session, partitions)
	for p := range partitions {
		for i, host := range s.hosts {
			c := config.Config{
				NodeID:       uint64(i + 1),
				ClusterID:    uint64(p + 1),
				ElectionRTT:  10,
				HeartbeatRTT: 1,
				CheckQuorum:  true,
			}
			if err := host.StartCluster(members, false, newCounter, c); err != nil {
				return err
			}
			s.sessions[p] = append(s.sessions[p], host.GetNoOPSession(c.ClusterID))
		}
	}

	for p := range partitions {
		if err := s.Refresh(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

func (s *dragonboatSubject) Refresh(ctx context.Context, p int) error {
	return s.findLeader(ctx, p, func(node int) bool {
		id, known, err := s.hosts[node].GetLeaderID(uint64(p + 1))
		return err == nil && known && id == uint64(node+1)
	})
}

func (s *dragonboatSubject) ProduceAsync(ctx context.Context, p int, value []byte) (Future, error) {
	for node := s.leader(p); ; {
		request, err := s.hosts[node].Propose(s.sessions[p][node], value, 10*time.Second)
		if err != dragonboat.ErrSystemBusy {
			return dragonboatFuture{request}, err
		}
		if err := sleep(ctx, 200*time.Microsecond); err != nil {
			return nil, err
		}
	}
}

type dragonboatFuture struct{ request *dragonboat.RequestState }

func (f dragonboatFuture) Wait(ctx context.Context) error {
	select {
	case r := <-f.request.ResultC():
		f.request.Release()
		if r.Completed() {
			return nil
		}
		return fmt.Errorf("proposal failed: timeout=%v dropped=%v rejected=%v terminated=%v",
			r.Timeout(), r.Dropped(), r.Rejected(), r.Terminated())
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *dragonboatSubject) Produce(ctx context.Context, p int, value []byte) error {
	f, err := s.ProduceAsync(ctx, p, value)
	if err != nil {
		return err
	}
	return f.Wait(ctx)
}

func (s *dragonboatSubject) ProduceBatch(ctx context.Context, p int, values [][]byte) error {
	return s.Produce(ctx, p, pack(values))
}

func (s *dragonboatSubject) KillLeader(_ context.Context, p int) (string, error) {
	s.hosts[s.dropLeader(p)].Stop()
	return "NodeHost.Stop, which does not transfer leadership", nil
}

func (s *dragonboatSubject) CloseLeader(ctx context.Context, p int) (string, error) {
	host := s.hosts[s.dropLeader(p)]
	defer host.Stop()
	err := retry(ctx, time.Second, func(ctx context.Context) error {
		if err := host.RequestLeaderTransfer(uint64(p+1), uint64(s.leader(p)+1)); err != nil {
			return err
		}
		return s.Refresh(ctx, p)
	})
	return "RequestLeaderTransfer, then NodeHost.Stop", err
}

func (s *dragonboatSubject) Close() error {
	defer s.closeRelays()
	var hosts sync.WaitGroup
	for i, host := range s.hosts {
		if !s.stopped[i].Load() {
			hosts.Go(host.Stop)
		}
	}
	hosts.Wait()
	return nil
}

// chanTransportFactory overrides Validate, which panics in the embedded factory.
type chanTransportFactory struct {
	chantransport.ChanTransportFactory
}

func (*chanTransportFactory) Validate(string) bool { return true }

// A counter is a state machine that counts entries.
type counter struct{ n uint64 }

func newCounter(_, _ uint64) statemachine.IStateMachine { return new(counter) }

func (c *counter) Update([]byte) (statemachine.Result, error) {
	c.n++
	return statemachine.Result{Value: c.n}, nil
}

func (c *counter) Lookup(any) (any, error) { return c.n, nil }
func (c *counter) Close() error            { return nil }

func (c *counter) SaveSnapshot(io.Writer, statemachine.ISnapshotFileCollection, <-chan struct{}) error {
	return errors.ErrUnsupported
}

func (c *counter) RecoverFromSnapshot(io.Reader, []statemachine.SnapshotFile, <-chan struct{}) error {
	return errors.ErrUnsupported
}
