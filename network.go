package stele

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/msglimit"
	"github.com/stelelog/stele/internal/node/peers"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// newNetwork returns the node's network, which reports with this package's errors and events.
func (n *Node) newNetwork() *peers.Network {
	onFenced := queued(n.events, peerFenced, n.cfg.Events.PeerFenced)

	return peers.New(peers.Config{
		Cluster:     n.cfg.Cluster,
		Name:        n.cfg.Name,
		Nonce:       func() raftlog.Nonce { return n.ids().Nonce },
		Initial:     n.cfg.peers(),
		CheckAddr:   n.cfg.checkAddr,
		Logger:      n.log,
		ErrNotReady: ErrNotReady,
		Report:      n.report,
		Brief:       n.brief,
		Problems:    n.problems,
		Disk:        n.diskImpairment,
		RelayBytes:  n.cfg.limits().SendQueue,
		NoRelay:     n.cfg.MaxVersion < since.Relay,
		CallTimeout: n.cfg.CallTimeout,
		Gate:        permit.NewGate(n.cfg.Authorize, n.log.Named("auth")),
		Classify: func(ctx context.Context, needs *permit.Needs, method string, req []byte) {
			p := n.parts.Load()
			topic.Classify(ctx, needs, method, req, p.queues, p.states)
		},
		FencedError: func(f peers.Fencing) error {
			if n.client != nil {
				return &clientFencedError{EpochFencedError(f)}
			}
			return (*EpochFencedError)(&f)
		},
		FencedEpoch: func(err error) (uint64, bool) {
			if e, ok := errors.AsType[*EpochFencedError](err); ok {
				return e.Current, true
			}
			return 0, false
		},
		OnFencedPeer: func(p peers.FencedPeer) {
			if onFenced != nil {
				onFenced(FencedPeer(p))
			}
		},
	})
}

// learnMessageLimit finds the size limit of the host's transport. The built-in one carries all that a node sends.
func (n *Node) learnMessageLimit(ctx context.Context) {
	if n.cfg.Transport != nil {
		n.net.LearnLimit(ctx)
	}
}

// fitRaftMessages makes raft merge no more entries and messages than the transport carries.
func (n *Node) fitRaftMessages(cfg *raftlog.Config) {
	if limit := n.net.Limit(); limit != msglimit.None {
		cfg.MaxMessageBytes = int64(limit.Half(512 << 10))
		cfg.MaxFrameBytes = limit.Half(1 << 20)
	}
}

// diskImpairment returns the disk health that the node reports to its peers.
func (n *Node) diskImpairment() metastore.Impairment {
	disk := n.diskStatus()
	p := n.parts.Load()
	switch {
	case disk.Full:
		return metastore.DiskFull
	case disk.Stalled > 0, p != nil && p.failure() != nil:
		return metastore.DiskFailing
	}
	return metastore.NotImpaired
}
