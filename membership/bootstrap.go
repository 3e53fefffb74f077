package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

// Bootstrap on request is a two-phase commit among all discovered nodes. The node on which it is
// called, the founder, makes attempts of four steps:
//
//  1. It surveys the discovered addresses. Each node reports the founder that it is bound to, and a token.
//  2. It surveys the same nodes again, at their advertised addresses.
//  3. It reserves each node, which durably binds itself if its token has not changed since step 1.
//  4. It commits by durably adopting the initial configuration, and offers that to the others.
//
// Two attempts that share a node never both commit. A node is taken from an earlier founder only if
// that founder says in step 2 that it is in no cluster and not in steps 3 and 4. Every attempt that had
// reserved the node before step 1 has then failed permanently, and a later one would have changed the
// token. So an abort needs no message and no write, and a crash is one. A timeout releases nothing,
// because a silent founder may have committed.

var (
	errClusterExists = errors.New("a cluster exists")
	errConcurrent    = errors.New("another bootstrap is in progress")
)

// Bootstrap creates a cluster of nodes that have no initial members, unless this node or a discovered one
// is already in a cluster. It retries until every discovered address responds and there are at least
// expect nodes. All of them must run Enter.
//
// If created is true, the initial configuration is durable on this node. If ctx ends first, the error
// matches raftlog.ErrRetry and gives the last obstacle. If Save fails, the outcome is unknown.
func (g *Genesis) Bootstrap(ctx context.Context, expect int, discover func(context.Context) ([]string, error)) (created bool, err error) {
	if g.cfg.Addr == nil || g.cfg.Observer {
		return false, raftlog.Refused(errors.New("membership: Bootstrap needs a GenesisConfig with Addr and without Observer"))
	}

	var obstacle error
	for !g.State().Belongs() {
		err := g.attempt(ctx, expect, discover)
		if err == nil || err == errClusterExists {
			return err == nil, nil
		}
		if broken := g.saveError(); broken != nil {
			return false, raftlog.Unknown(broken)
		}
		if obstacle == nil || ctx.Err() == nil { // an interrupted attempt explains less than the one before
			obstacle = err
		}

		// The random part keeps concurrent founders from colliding again.
		var jitter [1]byte
		g.cfg.Random(jitter[:])
		pause := g.cfg.RoundEvery/2 + g.cfg.RoundEvery*time.Duration(jitter[0])/256
		if err := clock.Sleep(ctx, pause, nil); err != nil {
			return false, raftlog.Retry(fmt.Errorf("membership: this call has not created a cluster: %v: %w", obstacle, err))
		}
	}
	return false, nil
}

// attempt runs the protocol once. It returns nil if it has created the cluster.
func (g *Genesis) attempt(ctx context.Context, expect int, discover func(context.Context) ([]string, error)) error {
	g.mu.Lock()
	nonce := g.cfg.Nonce // Renew changes it
	g.mu.Unlock()

	addrs, incomplete := discover(ctx)
	first, err := g.survey(ctx, slices.Concat([]string{g.cfg.Addr()}, addrs))
	if err != nil {
		return err
	}
	if incomplete != nil {
		return incomplete // a member may be among the missing addresses
	}
	if first[0].nonce != nonce {
		return fmt.Errorf("this node advertises %s, where %s responds", g.cfg.Addr(), first[0].name)
	}

	nodes := distinct(first)
	var advertised []string
	for _, c := range nodes {
		advertised = append(advertised, c.addr)
	}
	second, err := g.survey(ctx, advertised)
	if err != nil {
		return err
	}
	if err := checkCandidates(nodes, second, listHash(g.cfg.Cluster, nil), expect); err != nil {
		return err
	}

	founding := &Founding{Founder: nonce, Members: chooseFounders(first[0], nodes)}
	g.cfg.Random(founding.ClusterID[:])
	if err := g.commit(ctx, nodes, founding); err != nil {
		return err
	}

	g.offer(ctx, genesisAsk{Name: g.cfg.Name, Nonce: nonce}, founding)
	return nil
}

// survey returns the response of each address. It fails with errClusterExists if any is a member's,
// and otherwise if one is missing.
func (g *Genesis) survey(ctx context.Context, addrs []string) ([]candidate, error) {
	found := make([]candidate, len(addrs))
	failures := make([]string, len(addrs))
	var calls sync.WaitGroup
	for i, addr := range addrs {
		calls.Go(func() {
			var err error
			if found[i], err = g.describe(ctx, addr); err != nil {
				failures[i] = Tried{Addr: addr, Err: err}.String()
			}
		})
	}
	calls.Wait()

	if slices.ContainsFunc(found, func(c candidate) bool { return c.member }) {
		return nil, errClusterExists
	}
	if failures = slices.DeleteFunc(failures, func(text string) bool { return text == "" }); len(failures) > 0 {
		return nil, errors.New("every discovered address must respond, for it may be a member's: " + summarize(failures))
	}
	return found, nil
}

// describe returns the state of the node at addr.
func (g *Genesis) describe(ctx context.Context, addr string) (candidate, error) {
	b, err := g.send(ctx, addr, reservation{}.encode())
	if err != nil {
		return candidate{}, err
	}

	c, err := decodeCandidate(b)
	if err != nil {
		return candidate{}, err // the part that was decoded must not count
	}
	return c, nil
}

// commit reserves all nodes, and then durably adopts founding. All founders reserve in the order of
// names, so of two that collide, one goes on.
func (g *Genesis) commit(ctx context.Context, nodes []candidate, founding *Founding) error {
	if !g.reserving.CompareAndSwap(false, true) {
		return errConcurrent
	}
	defer g.reserving.Store(false)

	for _, c := range nodes {
		if _, err := g.send(ctx, c.addr, reservation{founder: founding.Founder, token: c.token}.encode()); err != nil {
			return fmt.Errorf("reserve %s: %w", c.name, err)
		}
	}

	joined := false
	err := g.update(func(m *initialMember) (changed bool) {
		if joined = m.State.Belongs() || m.State.Renounced; !joined {
			m.State.Adopted = founding
		}
		return !joined
	})
	if joined {
		return errClusterExists
	}
	return err
}

// handleReservation describes this node. If the request names a founder, it succeeds only once the node
// is durably bound to that.
func (g *Genesis) handleReservation(req []byte) ([]byte, error) {
	q, err := decodeReservation(req)
	if err != nil {
		return nil, decodeError(Method, err)
	}

	// Such a node takes no part, but a founder must learn that it is in a cluster.
	if g.cfg.Addr == nil {
		if q.founder.IsZero() && g.State().Belongs() {
			return candidate{member: true}.encode(), nil
		}
		return nil, raftlog.Refused(fmt.Errorf("%s takes no part in Bootstrap, because its GenesisConfig has no Addr", g.cfg.Name))
	}

	// After Renew, the directory holds data that only its former cluster can judge.
	if s := g.State(); s.Renounced && !s.Belongs() {
		return nil, raftlog.Retry(fmt.Errorf("%s waits to join a cluster that it has known; "+
			"only if that is lost, move its directory away and restart it", g.cfg.Name))
	}

	var self candidate
	granted := false
	err = g.update(func(m *initialMember) (changed bool) {
		granted = !q.founder.IsZero() && q.token == g.mu.token && !m.State.Belongs()
		if granted {
			changed = m.State.Bound != q.founder
			m.State.Bound = q.founder
			g.cfg.Random(g.mu.token[:])
		}

		self = candidate{
			member:    m.State.Belongs(),
			observer:  g.cfg.Observer,
			reserving: g.reserving.Load(),
			name:      g.cfg.Name,
			addr:      g.cfg.Addr(),
			nonce:     g.cfg.Nonce,
			hash:      m.hash,
			bound:     m.State.Bound,
			token:     g.mu.token,
		}
		return changed
	})

	switch {
	case err != nil:
		return nil, err
	case !granted && !q.founder.IsZero():
		return nil, raftlog.Retry(errConcurrent)
	}
	return self.encode(), nil
}

// distinct returns each node once, in the order of names. Discovery may list one under several addresses.
func distinct(all []candidate) (nodes []candidate) {
	for _, c := range all {
		if !slices.ContainsFunc(nodes, func(n candidate) bool { return n.nonce == c.nonce && n.addr == c.addr }) {
			nodes = append(nodes, c)
		}
	}
	slices.SortFunc(nodes, func(a, b candidate) int { return strings.Compare(a.name, b.name) })
	return nodes
}

// checkCandidates returns what forbids reserving the nodes, if anything. second[i] is the response
// from the advertised address of nodes[i], requested after all of nodes had responded.
func checkCandidates(nodes, second []candidate, settings [32]byte, expect int) error {
	var voters []string
	for i, c := range nodes {
		sameName := func(n candidate) bool { return strings.EqualFold(n.name, c.name) }
		isItsFounder := func(n candidate) bool { return n.nonce == c.bound }
		switch {
		case second[i].nonce != c.nonce:
			return fmt.Errorf("%s advertises %s, where %s responds", c.name, c.addr, second[i].name)
		case second[i].reserving:
			return errConcurrent
		case c.hash != settings:
			return fmt.Errorf("%s (%s) has initial members, or another segment size", c.name, c.addr)
		case slices.ContainsFunc(nodes[:i], sameName):
			return fmt.Errorf("two nodes have the name %s", c.name)
		case !c.bound.IsZero() && !slices.ContainsFunc(nodes, isItsFounder):
			return fmt.Errorf("%s (%s) took part in a bootstrap on a node that discovery does not list, which may have succeeded: "+
				"bring that node back, or if it is gone, restart %[1]s with an empty directory", c.name, c.addr)
		}

		if !c.observer {
			voters = append(voters, c.name)
		}
	}

	if len(voters) < expect {
		return fmt.Errorf("found %d of the %d expected nodes (%s): discovery must list each node, also before it is ready",
			len(voters), expect, summarize(voters))
	}
	return nil
}

// chooseFounders returns the initial members in the order of names: self and up to four other nodes.
func chooseFounders(self candidate, nodes []candidate) (members []FoundingMember) {
	others := slices.DeleteFunc(slices.Clone(nodes), func(c candidate) bool { return c.observer || c.nonce == self.nonce })
	count := min(len(others), 4)
	if count == 3 {
		count = 2 // a fourth vote may give one zone half of all, so the leader decides on it
	}

	for _, c := range distinct(append(others[:count], self)) {
		members = append(members, FoundingMember{Name: c.name, Nonce: c.nonce, Addr: c.addr})
	}
	return members
}
