package transport

import (
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"
)

// roster tracks which process of each node is connected. It prevents two processes with one
// identity, as from a copied data directory, from both communicating with this node. The rules
// are:
//
//   - The process reached by dialing the node's address wins. Connections of other processes
//     are dropped.
//   - An inbound process is rejected while another process has a connection.
//   - After a rejection, the other process's address is dialed to see which process is there
//     now.
//
// A restart also creates a new process. The old connections can appear alive if the machine
// failed silently or their readers are busy. The new process is then rejected once, found at
// its address, and accepted on its next attempt. If it has a new address, it waits until this
// node learns and dials that address, or until the old connections time out after PeerTimeout.
// A process that is rejected for much longer has a live clone, which is logged as an error.
type roster struct {
	t *TCP

	mu     sync.Mutex
	byNode map[nodeName]*presence // nodes that have connections
}

// nodeName identifies a peer when checking for duplicate processes. It includes the name, so
// that a peer claiming another node's ID under its own name cannot lock that node out. It includes
// the user, because a client may have any name.
type nodeName struct {
	node       uint64
	name, user string
}

// presence records the accepted process of a node.
type presence struct {
	process uint64
	addr    string // its advertised address, or ""
	conns   map[*conn]struct{}

	conflicting   uint64 // the last conflicting process
	conflictSince time.Time
	probed        time.Time // when addr was last dialed because of a conflict
}

// noteConflictLocked records a conflicting process and reports whether the conflict has lasted too
// long to be a restart.
func (p *presence) noteConflictLocked(conflicting uint64, now time.Time, limit time.Duration) bool {
	if p.conflicting != conflicting {
		p.conflicting = conflicting
		p.conflictSince = now
	}
	return now.Sub(p.conflictSince) > limit
}

// probeAddrLocked returns the address to probe, or "" if it is unknown or was probed recently.
func (p *presence) probeAddrLocked(now time.Time, every time.Duration) string {
	if !p.probed.IsZero() && now.Sub(p.probed) < every {
		return ""
	}
	p.probed = now
	return p.addr
}

// enter registers a connection whose peer has identified itself. It returns a *HandshakeError
// if the connection is inbound and another process of that node is connected.
func (r *roster) enter(c *conn) error {
	peer := *c.peer.Load()
	if peer.Node == 0 || peer.Process == 0 {
		return nil // not a member yet
	}

	who := nodeName{peer.Node, peer.Name, peer.User}
	r.mu.Lock()
	p := r.byNode[who]
	if p == nil {
		p = &presence{process: peer.Process, addr: peer.Addr, conns: make(map[*conn]struct{})}
		r.byNode[who] = p
	}
	if p.process == peer.Process {
		p.conns[c] = struct{}{}
		r.mu.Unlock()
		return nil
	}

	other := p.process
	now := time.Now()
	clones := p.noteConflictLocked(peer.Process, now, 2*r.t.cfg.PeerTimeout)
	var replaced map[*conn]struct{}
	probeAddr := ""
	if c.dialed {
		// The process that responds at the dialed address takes precedence.
		replaced = p.conns
		p.conflicting = p.process
		p.process = peer.Process
		p.conns = map[*conn]struct{}{c: {}}
		p.addr = peer.Addr
	} else {
		probeAddr = p.probeAddrLocked(now, r.t.cfg.KeepAlive)
	}
	r.mu.Unlock()

	if clones {
		r.t.noteClone(peer, other)
	}
	// Closing a connection calls leave, so r.mu must not be held here.
	for old := range replaced {
		old.close(errReplaced)
	}
	if probeAddr != "" {
		r.t.spawn(func() { r.t.probe(probeAddr) })
	}
	if !c.dialed {
		return &HandshakeError{Reason: RefusedClone, Err: described(peer)}
	}
	return nil
}

// probe dials addr to learn which process is there now.
func (t *TCP) probe(addr string) {
	empty := new(sendQueue)
	empty.init(0)
	if c, err := t.dial(t.ctx, dialRequest{to: linkTo{addr: addr, lane: lane(Control)}, out: empty}); err == nil {
		c.close(errProbeDone)
	}
}

// leave unregisters a connection.
func (r *roster) leave(c *conn) {
	peer := c.peer.Load()
	if peer == nil {
		return
	}

	who := nodeName{peer.Node, peer.Name, peer.User}
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.byNode[who]
	if p == nil {
		return
	}

	delete(p.conns, c)
	if len(p.conns) == 0 {
		delete(r.byNode, who)
	}
}

// noteClone reports a duplicate identity, at most once a minute per node.
func (t *TCP) noteClone(peer Peer, other uint64) {
	if peer.User == "" && t.notices.due(fmt.Sprintf("clone of node %d", peer.Node)) {
		t.cfg.Logger.Error("two processes run with the identity of one node; stop the copy and delete its directory",
			zap.Uint64("node_id", peer.Node), zap.String("name", peer.Name), zap.String("addr", peer.Addr),
			zap.Uint64("process", peer.Process), zap.Uint64("other_process", other))
		if t.cfg.OnClone != nil {
			t.cfg.OnClone(peer)
		}
	}
}
