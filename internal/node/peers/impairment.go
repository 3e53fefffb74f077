package peers

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
)

// Placement is decided when a command is applied, from the metadata alone. The metadata
// leader therefore records there what its probes have shown.

const (
	// unreachableAfter is the number of unanswered probes after which a member counts as
	// unreachable. It leaves time to find a detour.
	unreachableAfter = brokenAfter + 3
	// stallMemory is the number of rounds for which a stall is reported after it has
	// ended, so that a very slow disk does not alternate between good and bad.
	stallMemory = 10
	// callBackTimeout must leave room for the admission within the joiner's 2 s.
	callBackTimeout = time.Second
	recordTimeout   = 5 * time.Second
)

// impairment returns what to record for the peer, given what is recorded now.
func (l *link) impairment(recorded metastore.Impairment) metastore.Impairment {
	switch {
	case l.up() || l.via != 0:
		return l.disk
	case l.missed >= unreachableAfter && recorded != metastore.NeverReached:
		return metastore.Unreachable
	}
	return recorded
}

// sampleDisk notes the state of this node's disk for the responses to probes.
func (n *Network) sampleDisk() {
	disk := n.cfg.Disk()
	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()
	if disk == metastore.DiskFailing {
		p.mu.stalledUntil = p.mu.round + stallMemory
	}
	p.mu.disk = disk
	if p.mu.round < p.mu.stalledUntil {
		p.mu.disk = metastore.DiskFailing
	}
	if p.mu.disk != metastore.NotImpaired {
		n.watchers.impaired.Broadcast()
	}
	notify.Wake(p.news)
}

// RecordImpairments keeps the members' impairments up to date while this node leads
// the metadata, until ctx ends. Attach must have been called, and Probe must run.
func (n *Network) RecordImpairments(ctx context.Context) {
	meta := n.parts.Load().Meta
	self := n.roster.Load().self
	n.sampleDisk() // or a node that leads at once would record that its disk has recovered

	for {
		select {
		case <-n.prober.news:
		case <-ctx.Done():
			return
		}
		if leader, _ := meta.Leader(); leader != self {
			continue
		}
		for _, m := range meta.Members() {
			now := n.prober.impairmentOf(m, m.Node == self)
			if now == m.Liveness.Impairment {
				continue
			}
			ctx, cancel := clock.CancelAfter(ctx, recordTimeout)
			err := meta.SetImpairment(ctx, m.Node, now)
			cancel()
			if err != nil {
				n.cfg.Logger.Debug("an impairment was not recorded", zap.String("name", m.Name), zap.Error(err))
				break
			}
			n.cfg.Logger.Info("a member's impairment has changed", zap.String("name", m.Name), zap.Stringer("impairment", now))
		}
	}
}

func (p *prober) impairmentOf(m metastore.Member, self bool) metastore.Impairment {
	p.mu.Lock()
	defer p.mu.Unlock()
	if self {
		return p.mu.disk
	}
	if l := p.mu.links[m.Node]; l != nil {
		return l.impairment(m.Liveness.Impairment)
	}
	return m.Liveness.Impairment
}

// Admitter is the metadata store as the steward uses it.
type Admitter struct {
	*metastore.Store
	Net *Network
}

// Admit calls a new node back before admitting it, so that one that cannot be dialed
// is never a candidate for replicas. A replacement is not delayed, because its
// predecessor might return meanwhile; probes cover it a few seconds later.
func (a Admitter) Admit(ctx context.Context, joiner metastore.Admission) (metastore.Member, error) {
	if joiner.Replaces != 0 || a.Net.callBack(ctx, joiner) {
		return a.Store.Admit(ctx, joiner)
	}
	return a.AdmitUnreached(ctx, joiner)
}

// callBack reports whether the joiner answers at its address. A node without a cluster
// answers every membership call with its nonce.
func (n *Network) callBack(ctx context.Context, joiner metastore.Admission) bool {
	ctx, cancel := clock.CancelAfter(ctx, callBackTimeout)
	defer cancel()
	b, err := n.Transport.Call(ctx, joiner.Addr, membership.MethodBacklog, membership.BacklogRequest{Nonce: joiner.Nonce}.Encode())
	if err != nil {
		return false
	}
	reply, err := membership.DecodeReply(b)
	return err == nil && reply.Kind == membership.ReplyUnconfigured && reply.Nonce == joiner.Nonce
}
