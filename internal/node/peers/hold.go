package peers

import (
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// HoldClients makes clients wait for a reason when they read or write on this node, until it is called with nil. They
// can still connect and list problems. It returns the previous reason, and is safe for concurrent use.
func (n *Network) HoldClients(reason error) (previous error) {
	if held := n.clientHold.Swap(&reason); held != nil {
		return *held
	}
	return nil
}

// checkHold returns an error with the outcome Retry if HoldClients applies to a peer.
func (n *Network) checkHold(from transport.Peer) error {
	held := n.clientHold.Load()
	if held == nil || *held == nil || !isClient(from.Node) {
		return nil
	}
	return raftlog.Retry(fmt.Errorf("%w: %v", n.cfg.ErrNotReady, *held))
}
