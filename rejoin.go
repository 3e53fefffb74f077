package stele

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A disposable member may have been removed while it was down. It therefore asks its cluster before
// it opens any component, and after an automatic removal it takes a new identity and joins again;
// see storage.Store.Renew. Asking later would mean replacing components that the host already uses.

const (
	inquiryInterval = time.Second
	// inquiryPatience is how long a node that reaches no member keeps asking. It then starts with
	// its old identity, in case the others can elect no leader without it.
	inquiryPatience = 10 * time.Minute
)

// renewed reports whether the directory has given up its identity, and has not joined again yet.
func renewed(id storage.Identity) bool { return id.Node == 0 && !id.ClusterID.IsZero() }

// startReturn starts a node that has been a member, and may no longer be one.
func (n *Node) startReturn(state membership.State) {
	// The network gets the epoch, for fencing, but no members: their addresses may now have other names.
	id := n.store.Identity()
	n.net.Join(membership.Joined{ClusterID: id.ClusterID, Epoch: id.Epoch}, state, [][]metastore.Member{nil})
	n.store.RetryShortages(n.ctx.Done())

	n.running.Go(func() {
		last := n.readLastView(state)
		if state.Belongs() {
			if err := n.renewAfter(n.inquire(last)); err != nil {
				n.fail(err)
				return
			}
		}
		n.enter(n.returnConfig(last))
	})
}

// lastView is what a data directory remembers of its cluster.
type lastView struct {
	others      []metastore.Member
	needsOthers bool // the node is known not to be the only voter
}

// readLastView returns the zero value if the metadata is missing or unreadable. Opening it reports the latter.
func (n *Node) readLastView(state membership.State) lastView {
	off, err := storage.ReadOffline(n.cfg.FS, n.cfg.Dir)
	if err != nil {
		return lastView{}
	}
	i := slices.IndexFunc(off.Replicas, func(st storage.ReplicaState) bool {
		return st.Group == raftlog.MetadataGroup && st.Status == storage.ReplicaLive
	})
	if i < 0 {
		return lastView{}
	}

	own := off.Replicas[i]
	meta, err := readMetadata(&n.cfg, off, state, own.Replica)
	if err != nil {
		return lastView{}
	}

	alone := func(c raftlog.ConfState) bool { return slices.Equal(c.Voters, []raftlog.ReplicaID{own.Replica}) }
	return lastView{
		others:      slices.DeleteFunc(meta.Members, func(m metastore.Member) bool { return m.Replica == own.Replica }),
		needsOthers: !slices.ContainsFunc(raftlog.LogEndOf(own, meta.Applied).Confs, alone),
	}
}

// returnConfig configures a joiner that also tries the nodes that have contacted this one, and the last known members.
func (n *Node) returnConfig(last lastView) membership.JoinerConfig {
	cfg := n.joinerConfig(nil)
	discovered := cfg.Known
	cfg.Known = func() []string {
		addrs := n.net.Addrs()
		if discovered != nil {
			addrs = append(addrs, discovered()...)
		}
		for _, m := range last.others {
			addrs = append(addrs, m.Addr)
		}
		return append(addrs, n.discovery.Recent(n.ctx)...)
	}
	return cfg
}

// becomeMember is membership.Enter, but continues under a new identity after an automatic removal.
// That happens to a node that was admitted, and went down before it could record it.
func (n *Node) becomeMember(cfg membership.JoinerConfig) (membership.State, error) {
	for {
		cfg.Nonce = n.store.Identity().Nonce
		joiner := membership.NewJoiner(cfg)
		n.initialJoiner.Store(joiner)

		state, err := membership.Enter(n.ctx, n.genesis, joiner)
		if err == nil {
			return state, nil
		}
		if err := n.renewAfter(err); err != nil {
			return state, err
		}
	}
}

// mayRenew reports whether err is a removal after which this node may join as a new member.
func (n *Node) mayRenew(err error) bool {
	removed, ok := errors.AsType[*RemovedError](err)
	return ok && removed.Rejoinable && n.cfg.Disposable
}

// renewAfter gives the directory a new identity if err allows that, and otherwise returns err.
func (n *Node) renewAfter(err error) error {
	if !n.mayRenew(err) {
		return err
	}

	n.log.Warn("the node was removed automatically; joining as a new member, and keeping the old data until it is confirmed obsolete",
		zap.Stringer("former_id", n.store.Identity().Node))
	err = n.genesis.Renew(func(s membership.State) (raftlog.Nonce, error) { return n.store.Renew(s.Encode()) })
	if err != nil {
		return raftlog.Retry(err)
	}

	n.net.Transport.SetIdentity(n.identity(0))
	return nil
}

// inquire asks the cluster about this member. It returns nil when the node should start with the
// identity that it has, and a *RemovedError if that identity was removed.
func (n *Node) inquire(last lastView) error {
	defer n.inquiring.Store(nil)
	ctx, conclude := context.WithCancelCause(n.ctx)
	defer conclude(nil)

	cfg := n.returnConfig(last)
	q := &inquiry{
		caller:   cfg.Caller,
		self:     n.store.Identity(),
		others:   last.others,
		conclude: conclude,
	}
	cfg.Caller = q
	joiner := membership.NewJoiner(cfg)

	for deadline := clock.System().Now().Add(inquiryPatience); ; {
		q.metMember.Store(false)
		reply, err := joiner.Once(ctx)
		switch {
		case n.net.Fenced() != nil:
			<-n.ctx.Done() // stopWhenFenced reports it, once it knows the reason
			return ErrClosed
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case clock.System().Now().After(deadline):
			return nil
		case err == nil && reply.Status == membership.StatusDeferred:
			err = errors.New(reply.Reason) // its removal is about to finish
		case err == nil, q.metMember.Load(), !last.needsOthers:
			return nil // it is a member, or there may be no leader without its vote
		}

		n.inquiring.Store(new(fmt.Sprintf("asking the cluster whether this disposable node is still a member: %v", err)))
		_ = clock.Sleep(ctx, clock.System(), inquiryInterval, nil) // the next round sees that ctx has ended
	}
}

// An inquiry is a membership.Caller that examines the replies to a returning member's join requests.
type inquiry struct {
	caller    membership.Caller
	self      storage.Identity
	others    []metastore.Member
	conclude  context.CancelCauseFunc // ends the inquiry with a *RemovedError
	metMember atomic.Bool             // a member has responded, and knows of no removal
}

func (q *inquiry) CallAddr(ctx context.Context, addr, method string, req []byte) ([]byte, error) {
	response, err := q.caller.CallAddr(ctx, addr, method, req)
	if err != nil {
		return nil, err
	}
	reply, err := membership.DecodeReply(response)
	if err != nil {
		return nil, err
	}

	identified := !reply.ClusterID.IsZero()
	foreign := reply.ClusterID != q.self.ClusterID || reply.Epoch != q.self.Epoch
	// A member that is itself inquiring replies like a new node, but its nonce is known.
	known := slices.ContainsFunc(q.others, func(m metastore.Member) bool { return m.Nonce == reply.Nonce })
	switch {
	case identified && foreign:
		return nil, fmt.Errorf("%s belongs to another cluster or recovery epoch", addr)
	case reply.Kind == membership.ReplyRemoved:
		q.conclude(&RemovedError{Reason: reply.Reason, Rejoinable: identified})
	case reply.Kind != membership.ReplyUnconfigured, known:
		q.metMember.Store(true)
	}
	return response, nil
}

// prepareRejoin makes room for the metadata of a renewed directory that is about to become a member.
func (n *Node) prepareRejoin(id storage.Identity, place membership.Joined) error {
	// In another cluster, the IDs of its old replicas would name other data.
	if place.ClusterID != id.ClusterID || place.Epoch != id.Epoch {
		return fmt.Errorf("stele: %s holds data of cluster %v in epoch %d, and can join no other", n.cfg.Dir, id.ClusterID, id.Epoch)
	}
	return n.store.QuarantineMetadata(n.clock.Now())
}

// firstReplica returns the replica ID with which this node joined, or 0 on an initial member.
func (n *Node) firstReplica() raftlog.ReplicaID {
	if joined := n.genesis.State().Joined; joined != nil {
		return joined.Replica
	}
	return 0
}
