package peers

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// A fenced node was either excluded by the recovery, so that its directory must be wiped, or is
// in the plan, which must still be applied to its directory. Wiping the latter loses data.
// Before it reports either, the node queries the peer that fenced it and all members that it
// knows. The response is:
//
//	u64         the responder's recovery epoch
//	u8          the caller's status, one of the constants below
//	16 bytes    the plan ID; zeros unless the caller is included

// fenceReasonMethod requests the reason why the caller is fenced. The request is empty.
const fenceReasonMethod = "fence.why"

// Statuses of a node of an older epoch.
const (
	statusUnknown  = 0
	statusExcluded = 1 // excluded by the recovery to this epoch
	statusIncluded = 2 // included in that recovery's plan
)

// recoveryStatus returns the status of a peer of an older epoch, and the plan ID if it is included.
func (n *Network) recoveryStatus(from transport.Peer) (status byte, plan [16]byte) {
	r := n.roster.Load()
	epoch, _ := epochOf(from)
	switch {
	case r == nil || from.ClusterID != [16]byte(r.cluster) || from.Node == 0 || epoch >= r.epoch:
		return statusUnknown, plan
	case epoch+1 < r.epoch:
		return statusExcluded, plan // a plan covers only the preceding epoch
	}

	if recovery := r.recovery; recovery != nil && recovery.Epoch == r.epoch {
		for _, m := range recovery.Members {
			if uint64(m.Node) == from.Node {
				return statusIncluded, recovery.Plan
			}
		}
		return statusExcluded, plan
	}

	p := n.parts.Load()
	if p == nil {
		return statusUnknown, plan
	}
	for _, past := range p.Meta.Recoveries() {
		if past.Epoch != r.epoch {
			continue
		}

		// A member that the recovery did not exclude was in its plan.
		behind := slices.Contains(past.LeftBehind, raftlog.NodeID(from.Node))
		if !behind && slices.ContainsFunc(p.Meta.Members(), func(m metastore.Member) bool { return uint64(m.Node) == from.Node }) {
			return statusIncluded, past.Plan
		}
		return statusExcluded, plan
	}
	return statusUnknown, plan
}

func (n *Network) handleFenceReason(_ context.Context, q request) ([]byte, error) {
	var epoch uint64
	status, plan := n.recoveryStatus(q.from)
	if status != statusUnknown {
		epoch = n.roster.Load().epoch
		n.fence.older(q.from, epoch, status == statusIncluded)
	}
	return append(append(binary.BigEndian.AppendUint64(nil, epoch), status), plan[:]...), nil
}

// requestFenceReason queries the peers for the reason why this node is fenced. It returns f, with the plan
// ID added if the plan includes this node. The first definite response counts. Unresponsive
// peers are ignored.
func (n *Network) requestFenceReason(ctx context.Context, f *fenced) Fencing {
	r := n.roster.Load()
	if r == nil || isClient(uint64(r.self)) {
		return f.Fencing
	}

	addrs := map[string]string{} // address to name
	for _, peer := range *r.peers.Load() {
		if peer.Name != n.cfg.Name && peer.Addr != "" {
			addrs[peer.Addr] = peer.Name
		}
	}
	if f.at != "" {
		addrs[f.at] = f.By
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(fenceCall, cancel).Stop()

	var mu sync.Mutex
	found := f.Fencing
	var wg sync.WaitGroup
	for addr, name := range addrs {
		wg.Go(func() {
			answer, failed := n.Transport.Call(ctx, addr, fenceReasonMethod, nil)
			if failed != nil || len(answer) != 8+1+16 || answer[8] == statusUnknown {
				return
			}

			epoch := binary.BigEndian.Uint64(answer)
			mu.Lock()
			defer mu.Unlock()
			if answer[8] == statusIncluded && epoch == f.Current && found == f.Fencing {
				found = Fencing{Epoch: f.Epoch, Current: epoch, By: name, Plan: [16]byte(answer[9:])}
			}
			cancel()
		})
	}

	wg.Wait()
	return found
}
