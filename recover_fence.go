package stele

import (
	"fmt"

	"github.com/stelelog/stele/storage"
)

// EpochFencedError says that the cluster went on in another recovery epoch than
// this node's directory: it takes no part in anything from then on, also after a
// restart. It is Refused. There are two reasons:
//
//	Plan is set    the plan of the recovery includes the node, and was not applied to
//	               its directory, which may hold what no other has. ApplyRecovery is
//	               what helps. Open refuses the directory until then (*RecoveringError)
//	Plan is zero   the node was left behind, or nobody that it reached could say. It
//	               comes back with an empty directory, unless the plan includes it after
//	               all. The old one can be read by tools
//
// A node finds out when it first meets one of the newer epoch, and tells those
// that it knows of its own. As long as none of them does, nodes that were left
// behind may still be a majority of the old epoch and serve as before: two
// clusters of one id that cannot reach each other. So the machines that a
// recovery leaves behind have to be kept off until their directories are gone.
type EpochFencedError struct {
	Epoch   uint64 // recovery epoch of the node that is fenced
	Current uint64 // that the cluster is in, or was when this node met it
	By      string // name of the node that said so; "": found in the directory
	// Plan is that of the recovery to epoch Current, if it includes this node and was
	// not applied to its directory.
	Plan [16]byte
}

func (e *EpochFencedError) Error() string {
	by := ""
	if e.By != "" {
		by = fmt.Sprintf(" (says %q)", e.By)
	}
	if e.Plan != ([16]byte{}) {
		return fmt.Sprintf("stele: not recovered: the forced recovery to epoch %d includes this node, whose directory is in epoch %d%s: apply plan %x to it, and do not empty it, as it may hold what no other node has",
			e.Current, e.Epoch, by, e.Plan)
	}
	return fmt.Sprintf("stele: fenced: the cluster went on in recovery epoch %d without this node, whose directory is in epoch %d%s; unless the plan of that recovery includes the node, and is to be applied to the directory, it takes part again only with an empty one",
		e.Current, e.Epoch, by)
}

// Unwrap makes the error match ErrRefused.
func (e *EpochFencedError) Unwrap() error { return ErrRefused }

// keepFence waits until the node is fenced and then stops it: nothing leaves it and nothing is taken
// in since the fence tripped. It is noted in the directory, so that the node does
// not begin as if it knew nothing, and passed on to those of the same epoch.
func (n *Node) keepFence() {
	f, ok := n.net.WaitFenced(n.life)
	if !ok {
		return
	}
	err := (*EpochFencedError)(&f)
	n.fail(err)
	if p := n.parts.Load(); p != nil {
		p.host.Abort()
	}
	id := n.store.Identity()
	id.Fenced = err.Current
	if err.Plan != ([16]byte{}) {
		id.Recovering = storage.Recovering{Epoch: err.Current, Plan: err.Plan}
	}
	if n.store.SetIdentity(id) != nil {
		n.log.Error("that the node is fenced could not be noted in its directory: it may not know at its next start")
	}
	n.net.AnnounceEpoch(n.life, err.Current)
}
