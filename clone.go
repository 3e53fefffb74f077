package stele

import (
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/node/clones"
	"github.com/stelelog/stele/metastore"
)

// haltIfClone waits until the node turns out to run on a copy of a member's directory. It then disconnects the
// node, marks the directory so that no later Open succeeds, and fails the node.
func (n *Node) haltIfClone() {
	fs := n.store.Internals().FS
	watch := clones.Watch{
		Transport: n.net.Transport,
		FS:        fs,
		Dir:       n.store.Dir(),
		Self:      func() NodeID { return n.ids().Node },
		Admitted:  func() bool { return n.Readiness().Ready() },
		Members:   n.membersWhileCutOff,
	}
	if !watch.Wait(n.ctx) {
		return
	}

	// The original may restart at any moment, so this does not wait for the disk.
	_ = n.net.Transport.Close() // the connections are closed even after an error

	if err := clones.Mark(fs, n.store.Dir()); err != nil {
		n.log.Error("cannot record in the data directory that it is a copy; do not start the node again", zap.Error(err))
	}

	n.fail(clones.Halted(fs, n.store.Dir()))
	if p := n.parts.Load(); p != nil {
		p.host.Abort()
	}
}

// membersWhileCutOff returns the members that the data directory lists, if the node lacks contact with a
// metadata leader. Otherwise it returns nil.
func (n *Node) membersWhileCutOff() []metastore.Member {
	if code := n.Readiness().Code; code != NoLeader && code != LeaderSilent {
		return nil
	}

	if p := n.parts.Load(); p != nil {
		return p.meta.Members()
	}
	if last := n.lastMembers.Load(); last != nil {
		return *last
	}
	return nil
}
