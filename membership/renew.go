package membership

import "github.com/stelelog/stele/raftlog"

// Renew turns a removed member into a node that may join a cluster, but never bootstraps one. save
// must durably store the given state together with a new nonce, and return that nonce. Renew
// returns the error of save. It must not be called during Run or Enter.
func (g *Genesis) Renew(save func(State) (raftlog.Nonce, error)) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	defer g.publishLocked()

	state := State{Renounced: true}
	nonce, err := save(state)
	if err != nil {
		g.mu.broken = err
		return err
	}

	g.cfg.Nonce = nonce
	g.adopted = make(chan struct{})
	g.mu.member = newInitialMember(g.cfg.Cluster, g.cfg.Name, nonce, g.cfg.Peers, state)
	g.mu.notListed = true
	return nil
}

// removedError returns the error for a ReplyRemoved.
func (p Reply) removedError() error {
	return &RemovedError{Reason: p.Reason, Rejoinable: !p.ClusterID.IsZero()}
}
