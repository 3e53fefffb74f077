package topic

import (
	"context"
	"io"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/bootstrap"
	"github.com/stelelog/stele/topic/internal/gc"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/move"
	"github.com/stelelog/stele/topic/internal/partition"
	"github.com/stelelog/stele/topic/internal/repair"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/retention"
)

// startWorkers builds and starts the workers of the internal packages.
func (m *Manager) startWorkers() {
	c := &m.cfg
	m.env = &local.Env{
		Meta: c.Meta, Host: c.Host, Store: c.Store, Node: c.Node, Clock: c.Clock, Logger: c.Logger, Rand: c.Rand,
		Life: m.life, Replicas: replicaSet{m}, Peers: peerClient{m},
	}
	m.mover = &move.Mover{Env: m.env, NoHandBack: c.NoHandBack, OnProgress: m.noteMove, OnPass: m.moves.keep}
	m.retainer = &retention.Retainer{Env: m.env, StampClock: &m.stampClock, Partitions: m.retained}
	m.bootstrap = &bootstrap.Service{
		Env: m.env, Buffers: &m.buffers, CheckSnapshot: partition.CheckSnapshot,
		In:  &bootstrap.Pacer{Clock: c.Clock, Rate: c.FillBytesPerSecond},
		Out: &bootstrap.Pacer{Clock: c.Clock, Rate: c.FillBytesPerSecond},
	}
	m.repairer = &repair.Repairer{Env: m.env, Transfer: m.bootstrap, RebuildSnapshot: partition.RebuildSnapshot, OnDamage: m.noteDamage}
	collector := &gc.Collector{Env: m.env, Owner: gcOwner{m}, Interval: c.SweepInterval, Stocked: m.stocked, Aside: &m.aside}
	m.running.Go(m.mover.Run)
	m.running.Go(m.retainer.Run)
	m.running.Go(func() { m.repairer.Scrub(c.VerifyInterval, c.VerifyBytesPerSecond) })
	m.running.Go(collector.Run)
}

// replicaSet implements local.Set.
type replicaSet struct{ m *Manager }

func (s replicaSet) Get(a address) *local.Replica {
	if r := s.m.replica(a); r != nil {
		return &r.Replica
	}
	return nil
}

func (s replicaSet) All() (all []*local.Replica) {
	for _, r := range s.m.allReplicas() {
		all = append(all, &r.Replica)
	}
	return all
}

// peerClient implements local.Peers.
type peerClient struct{ m *Manager }

func (p peerClient) Call(ctx context.Context, to raftlog.NodeID, method string, req []byte) ([]byte, error) {
	response, err := p.m.call(ctx, to, method, req, 0)
	if err != nil {
		return nil, err
	}
	return request.DecodeResponse(response)
}

func (p peerClient) OpenStream(ctx context.Context, to raftlog.NodeID, method string) (io.ReadWriteCloser, error) {
	if p.m.cfg.Streamer == nil {
		return nil, ErrNoReplica
	}
	return p.m.cfg.Streamer.OpenStream(ctx, to, method)
}

func (peerClient) StreamError(body []byte) error { return request.StreamError(body) }
