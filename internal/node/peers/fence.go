package peers

import (
	"context"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// Fencing has the fields of stele.EpochFencedError.
type Fencing struct {
	Epoch, Current uint64
	By             string
	Plan           [16]byte
}

// FencedPeer has the fields of stele.FencedPeer.
type FencedPeer struct {
	Name, Addr string
	Node       raftlog.NodeID
	Epoch      uint64
	Included   bool
}

// fenced records why this node is fenced.
type fenced struct {
	Fencing
	at  string // address of By, if known
	err error
}

// fence keeps nodes of different recovery epochs apart. The sender's epoch is checked before
// any message is handled. A peer of an older epoch gets only a rejection, and a peer of a newer
// epoch fences this node.
type fence struct {
	fenced      atomic.Pointer[fenced] // set permanently when this node is fenced
	tripped     chan struct{}          // closed when fenced is set
	toNotify    chan string            // addresses of older-epoch peers to notify
	log         *zap.Logger
	problems    *problem.List
	onOlderPeer func(FencedPeer) // called whenever an older-epoch peer is logged
	peers       atomic.Uint64    // calls of onOlderPeer

	conflicts atomic.Uint64 // logged contacts from conflicting recoveries to the same epoch

	mu     sync.Mutex
	logged map[rejection]time.Time // when each rejection was last logged
}

// rejection identifies a rejected peer and the cause, because an older-epoch peer may return
// moments later as a member of a conflicting recovery.
type rejection struct {
	node        uint64
	conflicting bool
}

const (
	// fenceEvery is how often a rejected peer is logged and notified.
	fenceEvery = time.Minute
	// maxFenced bounds the number of rejected peers that are tracked.
	maxFenced = 1024
	// fenceMethod notifies a node of a recovery epoch. The request is a big-endian u64.
	fenceMethod = "fence.epoch"
	// fenceCode prefixes the code of a fencing error. The epoch follows in decimal.
	fenceCode = "fenced "
	fenceCall = 2 * time.Second
)

func newFence(log *zap.Logger, problems *problem.List, seen func(FencedPeer)) *fence {
	return &fence{
		log:         log,
		problems:    problems,
		onOlderPeer: seen,
		tripped:     make(chan struct{}),
		toNotify:    make(chan string, 16),
		logged:      map[rejection]time.Time{},
	}
}

// Fenced returns why this node is fenced, or nil.
func (n *Network) Fenced() error {
	if f := n.fence.fenced.Load(); f != nil {
		return f.err
	}
	return nil
}

// Rejected counts the logged contacts by nodes of older epochs and of conflicting recoveries.
func (n *Network) Rejected() (older, conflicts uint64) {
	return n.fence.peers.Load(), n.fence.conflicts.Load()
}

// Fence fences this node, once. at is the address that reported the epoch, if any.
func (n *Network) Fence(f Fencing, at string) {
	if n.fence.fenced.CompareAndSwap(nil, &fenced{f, at, n.cfg.FencedError(f)}) {
		close(n.fence.tripped)
	}
}

// checkEpoch checks a peer's recovery epoch, and returns an error if its messages must be
// rejected. A peer that is not yet in this cluster passes.
func (n *Network) checkEpoch(from transport.Peer) error {
	if err := n.Fenced(); err != nil {
		return err
	}
	r := n.roster.Load()
	if r == nil || from.ClusterID != [16]byte(r.cluster) {
		return nil
	}
	switch epoch, planTag := epochOf(from); {
	case isClient(from.Node):
		return n.checkClientEpoch(from, r)
	case epoch > r.epoch:
		n.Fence(Fencing{Epoch: r.epoch, Current: epoch, By: from.Name}, from.Addr)
		return n.Fenced()
	case epoch < r.epoch:
		status, _ := n.recoveryStatus(from)
		n.fence.older(from, r.epoch, status == statusIncluded)
		return n.cfg.FencedError(Fencing{Epoch: epoch, Current: r.epoch})
	case planTag != 0 && r.planTag.Load() != 0 && planTag != r.planTag.Load():
		n.fence.noteConflict(from, r.epoch)
		return raftlog.Refused(fmt.Errorf("stele: %q reached epoch %d through a different forced recovery than %q", r.cfg.Name, epoch, from.Name))
	}
	return nil
}

// Two recovery plans made from one epoch create two clusters with the same ID and the same next
// epoch. To distinguish them, the epoch on the wire includes a tag of the plan:
//
//	bits 0 to 15     the epoch
//	bits 16 to 63    the plan tag; 0 in epoch 0, or if the node joined later and has
//	                 not yet read the plan ID from the metadata

const planTagBits = 48

// tagOfPlan returns the nonzero tag of a plan ID.
func tagOfPlan(plan [16]byte) uint64 {
	return max(1, binary.BigEndian.Uint64(plan[:])>>(64-planTagBits))
}

// PlanTag returns the plan tag of a node that took part in a recovery, or 0.
func PlanTag(state membership.State) uint64 {
	if state.Recovered == nil {
		return 0
	}
	return tagOfPlan(state.Recovered.Plan)
}

// WireEpoch returns the value for transport.Identity.Epoch.
func WireEpoch(epoch, planTag uint64) uint64 { return planTag<<(64-planTagBits) | epoch }

func epochOf(from transport.Peer) (epoch, planTag uint64) {
	return from.Epoch & (1<<(64-planTagBits) - 1), from.Epoch >> (64 - planTagBits)
}

// LearnPlanTag sets the node's plan tag from the recoveries in the metadata, if it was unknown, and
// updates the transport's identity.
func (n *Network) LearnPlanTag(recoveries []metastore.Recovery, identity func(planTag uint64) transport.Identity) {
	r := n.roster.Load()
	for _, past := range recoveries {
		if past.Epoch == r.epoch && r.planTag.CompareAndSwap(0, tagOfPlan(past.Plan)) {
			n.Transport.SetIdentity(identity(r.planTag.Load()))
		}
	}
}

// due reports whether the rejection of a peer should be logged now.
func (f *fence) due(by rejection) bool {
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	last, known := f.logged[by]
	due := (!known || now.Sub(last) >= fenceEvery) && (known || len(f.logged) < maxFenced)
	if due {
		f.logged[by] = now
	}
	return due
}

// noteConflict records contact from a peer of another recovery to the same epoch.
func (f *fence) noteConflict(from transport.Peer, epoch uint64) {
	if f.due(rejection{from.Node, true}) {
		f.conflicts.Add(1)
		const what = "rejected a peer from another forced recovery to the same epoch: there are two clusters, and one must be abandoned"
		f.log.Error(what, zap.String("name", from.Name), zap.String("addr", from.Addr), zap.Uint64("epoch", epoch))
		f.problems.Note(problem.JoinRefused, problem.Subject{Node: from.Name}, what)
	}
}

// older records contact from a peer of an older epoch. included is true if the recovery plan
// for this epoch includes the peer.
func (f *fence) older(from transport.Peer, epoch uint64, included bool) {
	if !f.due(rejection{from.Node, false}) {
		return
	}
	its, _ := epochOf(from)
	what := "rejected a peer that a forced recovery excluded"
	if included {
		what = "rejected a peer that is in the recovery plan: apply the plan to its directory, and do not empty it"
	}
	f.log.Warn(what, zap.String("name", from.Name), zap.String("addr", from.Addr), zap.Uint64("its_epoch", its), zap.Uint64("epoch", epoch))
	f.problems.Note(problem.JoinRefused, problem.Subject{Node: from.Name}, what)
	f.peers.Add(1)
	f.onOlderPeer(FencedPeer{
		Name:     from.Name,
		Addr:     from.Addr,
		Node:     raftlog.NodeID(from.Node),
		Epoch:    its,
		Included: included,
	})
	select {
	case f.toNotify <- from.Addr:
	default: // it is notified in a minute, or on its next call
	}
}

// handleFenceCode handles a peer's error code that reports this node as fenced.
func (n *Network) handleFenceCode(addr, code string) {
	epoch, err := strconv.ParseUint(strings.TrimPrefix(code, fenceCode), 10, 64)
	if r := n.roster.Load(); err == nil && r != nil && epoch > r.epoch {
		n.Fence(Fencing{Epoch: r.epoch, Current: epoch}, addr)
	}
}

// handleFence handles fenceMethod.
func (n *Network) handleFence(_ context.Context, q request) ([]byte, error) {
	if isClient(q.from.Node) {
		return nil, raftlog.Refused(fmt.Errorf("stele: %q is a client, and may not call %s", q.from.Name, fenceMethod))
	}
	r := n.roster.Load()
	if len(q.body) != 8 || r == nil || q.from.ClusterID != [16]byte(r.cluster) {
		return nil, raftlog.Refused(fmt.Errorf("stele: malformed %s request from %q", fenceMethod, q.from.Name))
	}
	if epoch := binary.BigEndian.Uint64(q.body); epoch > r.epoch {
		n.Fence(Fencing{Epoch: r.epoch, Current: epoch, By: q.from.Name}, q.from.Addr)
	}
	return nil, nil
}

// WaitFenced notifies nodes of older epochs until this node is itself fenced, and
// returns why. It reports false if ctx ends first.
func (n *Network) WaitFenced(ctx context.Context) (Fencing, bool) {
	for {
		select {
		case addr := <-n.fence.toNotify:
			if r := n.roster.Load(); r != nil {
				n.sendEpoch(ctx, addr, r.epoch)
			}
		case <-n.fence.tripped:
			return n.requestFenceReason(ctx, n.fence.fenced.Load()), true
		case <-ctx.Done():
			return Fencing{}, false
		}
	}
}

func (n *Network) sendEpoch(ctx context.Context, addr string, epoch uint64) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(fenceCall, cancel).Stop()
	_, err := n.Transport.Call(ctx, addr, fenceMethod, binary.BigEndian.AppendUint64(nil, epoch))
	if err != nil {
		n.cfg.Logger.Debug("cannot notify a peer of the recovery epoch", zap.String("addr", addr), zap.Error(err))
	}
}

// AnnounceEpoch notifies all other members of a newer recovery epoch.
func (n *Network) AnnounceEpoch(ctx context.Context, epoch uint64) {
	var wg sync.WaitGroup
	if r := n.roster.Load(); r != nil {
		for _, peer := range *r.peers.Load() {
			if peer.Name != n.cfg.Name {
				wg.Go(func() { n.sendEpoch(ctx, peer.Addr, epoch) })
			}
		}
	}
	wg.Wait()
}
