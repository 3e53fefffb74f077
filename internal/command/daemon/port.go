package daemon

import (
	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport"
)

// ClosePort gives the only initial member of a cluster a network in memory, on which it has the address addr.
// Call it after the flags are finished, and only for a node without a credential.
func (n *Flags) ClosePort(addr string) {
	c := &n.Config
	c.Transport = transport.NewNetwork(0, nil).Transport(addr)
	c.InitialMembers[0].Addr = addr
	n.Admin.Peers[0].Addr = addr

	// Open refuses these beside a Transport, or warns of them.
	c.UserLimits = stele.UserLimits{}
	c.TrustNetwork = false
	c.Dialer = nil
}
