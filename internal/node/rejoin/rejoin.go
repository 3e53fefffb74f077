// Package rejoin makes a node a member, under a new identity if its old one was removed automatically.
//
// A disposable member may have been removed while it was down. It therefore asks its cluster before
// it opens any component, and after an automatic removal it takes a new identity and joins again;
// see storage.Store.Renew. Asking later would mean replacing components that the host already uses.
//
// The package starts no goroutine.
package rejoin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/node/peers"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Node holds what this package needs of a node whose components are not open yet.
type Node struct {
	FS         storage.FS
	Dir        string
	Disposable bool
	Store      *storage.Store
	Net        *peers.Network
	Genesis    *membership.Genesis
	Logger     *zap.Logger

	JoinerConfig func() membership.JoinerConfig // for the directory's current identity
	Discover     func(context.Context) []string // returns addresses at which the cluster may be

	OnMembers func([]metastore.Member) // is called with the members that the directory lists, before Return waits
	OnInquiry func(why *string)        // is called with the reason while Return waits, and then with nil
	OnJoiner  func(*membership.Joiner) // is called with each joiner of Enter
	OnRenewed func()                   // is called when the directory has taken a new identity
}

// Renewed reports whether the directory has given up its identity, and has not joined again yet.
func Renewed(id storage.Identity) bool { return id.Node == 0 && !id.ClusterID.IsZero() }

// Return finds out whether a node that has been a member still is one, and renews its identity after
// an automatic removal. It returns the configuration for Enter. ctx is the node's lifetime.
func (n *Node) Return(ctx context.Context, state membership.State) (membership.JoinerConfig, error) {
	last := n.readLastView(state)
	if state.Belongs() {
		n.OnMembers(last.members)
		if err := n.renewAfter(n.inquire(ctx, last)); err != nil {
			return membership.JoinerConfig{}, err
		}
	}
	return n.returnConfig(ctx, last), nil
}

// Enter is membership.Enter, but continues under a new identity after an automatic removal.
// That happens to a node that was admitted, and went down before it could record it.
func (n *Node) Enter(ctx context.Context, cfg membership.JoinerConfig) (membership.State, error) {
	for {
		cfg.Nonce = n.Store.Identity().Nonce
		joiner := membership.NewJoiner(cfg)
		n.OnJoiner(joiner)

		state, err := membership.Enter(ctx, n.Genesis, joiner)
		if err == nil {
			return state, nil
		}
		if err := n.renewAfter(err); err != nil {
			return state, err
		}
	}
}

// MayRenew reports whether err is a removal after which a node may join as a new member.
func MayRenew(err error, disposable bool) bool {
	removed, ok := errors.AsType[*membership.RemovedError](err)
	return ok && removed.Rejoinable && disposable
}

// renewAfter gives the directory a new identity if err allows that, and otherwise returns err.
func (n *Node) renewAfter(err error) error {
	if !MayRenew(err, n.Disposable) {
		return err
	}

	n.Logger.Warn("the node was removed automatically; joining as a new member, and keeping the old data until it is confirmed obsolete",
		zap.Stringer("former_id", n.Store.Identity().Node))
	err = n.Genesis.Renew(func(s membership.State) (raftlog.Nonce, error) { return n.Store.Renew(s.Encode()) })
	if err != nil {
		return raftlog.Retry(err)
	}

	n.OnRenewed()
	return nil
}

// Prepare makes room for the metadata of a renewed directory that is about to become a member.
func (n *Node) Prepare(id storage.Identity, place membership.Joined, now time.Time) error {
	// In another cluster, the IDs of its old replicas would name other data.
	if place.ClusterID != id.ClusterID || place.Epoch != id.Epoch {
		return fmt.Errorf("stele: %s holds data of cluster %v in epoch %d, and can join no other", n.Dir, id.ClusterID, id.Epoch)
	}
	return n.Store.QuarantineMetadata(now)
}
