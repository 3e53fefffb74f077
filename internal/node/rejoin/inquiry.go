package rejoin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	inquiryInterval = time.Second
	// inquiryPatience is how long a node that reaches no member keeps asking. It then starts with
	// its old identity, in case the others can elect no leader without it.
	inquiryPatience = 10 * time.Minute
)

// inquire asks the cluster about this member. It returns nil when the node should start with the
// identity that it has, and a *membership.RemovedError if that identity was removed.
func (n *Node) inquire(life context.Context, last lastView) error {
	defer n.OnInquiry(nil)
	ctx, conclude := context.WithCancelCause(life)
	defer conclude(nil)

	cfg := n.returnConfig(life, last)
	q := &inquiry{
		caller:   cfg.Caller,
		self:     n.Store.Identity(),
		others:   last.others,
		conclude: conclude,
	}
	cfg.Caller = q
	joiner := membership.NewJoiner(cfg)

	for deadline := time.Now().Add(inquiryPatience); ; {
		q.metMember.Store(false)
		reply, err := joiner.Once(ctx)
		switch {
		case n.Net.Fenced() != nil:
			<-life.Done() // the node reports it, once it knows the reason
			return raftlog.ErrClosed
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case time.Now().After(deadline):
			return nil
		case err == nil && reply.Status == membership.StatusDeferred:
			err = errors.New(reply.Reason) // its removal is about to finish
		case err == nil, q.metMember.Load(), !last.needsOthers:
			return nil // it is a member, or there may be no leader without its vote
		}

		n.OnInquiry(new(fmt.Sprintf("asking the cluster whether this disposable node is still a member: %v", err)))
		_ = clock.Sleep(ctx, inquiryInterval, nil) // the next round sees that ctx has ended
	}
}

// An inquiry is a membership.Caller that examines the replies to a returning member's join requests.
type inquiry struct {
	caller    membership.Caller
	self      storage.Identity
	others    []metastore.Member
	conclude  context.CancelCauseFunc // ends the inquiry with a *membership.RemovedError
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
		q.conclude(&membership.RemovedError{Reason: reply.Reason, Rejoinable: identified})
	case reply.Kind != membership.ReplyUnconfigured, known:
		q.metMember.Store(true)
	}
	return response, nil
}
