package membership

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

// Peer is a configured initial member.
type Peer struct {
	Name string
	Addr string
}

// listHash returns a hash of the cluster name and the initial members that does not depend on
// their order.
func listHash(cluster string, peers []Peer) [32]byte {
	h := sha256.New()
	write := func(s string) {
		var n [8]byte
		binary.BigEndian.PutUint64(n[:], uint64(len(s)))
		h.Write(n[:])
		h.Write([]byte(s))
	}

	write(cluster)
	for _, p := range sorted(peers) {
		write(p.Name)
		write(p.Addr)
	}
	return [32]byte(h.Sum(nil))
}

func sorted(peers []Peer) []Peer {
	peers = slices.Clone(peers)
	slices.SortFunc(peers, func(a, b Peer) int { return strings.Compare(a.Name, b.Name) })
	return peers
}

// Founding is a cluster's initial configuration: its ID and its first members.
type Founding struct {
	ClusterID raftlog.ClusterID
	Founder   raftlog.Nonce
	Members   []FoundingMember // sorted by name; Members[i] has node ID and metadata replica ID i+1
}

// FoundingMember is a node incarnation listed in a cluster's initial configuration.
type FoundingMember struct {
	Name  string
	Nonce raftlog.Nonce
	Addr  string
}

// lists returns the index of an incarnation in f.Members.
func (f *Founding) lists(name string, nonce raftlog.Nonce) (int, bool) {
	for i, m := range f.Members {
		if m.Name == name && m.Nonce == nonce {
			return i, true
		}
	}
	return 0, false
}

// Node returns the node ID of an incarnation and whether f lists it.
func (f *Founding) Node(name string, nonce raftlog.Nonce) (raftlog.NodeID, bool) {
	i, ok := f.lists(name, nonce)
	return raftlog.NodeID(i + 1), ok
}

// State is a node's bootstrap state. It must be durable before any response that depends on it
// is sent.
type State struct {
	Bound     raftlog.Nonce   // the bootstrapping node (founder) whose probe or reservation was last accepted
	Left      []raftlog.Nonce // earlier founders, whose probes are now rejected; see also joinMark
	Renounced bool            // the node saw a cluster that does not list it, and will never bootstrap
	// At most one of Adopted and Joined is set, and it never changes.
	Adopted *Founding
	Joined  *Joined
	// Recovered is the node's identity after the latest forced recovery, if any.
	Recovered *Recovered
}

// Place returns the node's identity in its cluster. ok is false if it is not in one.
func (s State) Place(name string, nonce raftlog.Nonce) (j Joined, ok bool) {
	if s.Recovered != nil {
		return s.Recovered.Joined, true
	}
	if s.Joined != nil {
		return *s.Joined, true
	}
	if s.Adopted == nil {
		return Joined{}, false
	}

	node, ok := s.Adopted.Node(name, nonce)
	return Joined{ClusterID: s.Adopted.ClusterID, Node: node, Replica: raftlog.ReplicaID(node)}, ok
}

// Belongs reports whether the node is part of a cluster.
func (s State) Belongs() bool { return s.Adopted != nil || s.Joined != nil }

// Unbound reports whether no cluster can list this incarnation: the node is in none, has accepted no founder,
// and has had no join request with an unknown outcome. It is not meant for hosts.
func (s State) Unbound() bool {
	return !s.Belongs() && s.Recovered == nil && s.Bound.IsZero() && len(s.Left) == 0
}

// joinMark is in State.Left while a join request may have admitted the node. It is no founder's nonce, so
// releases that do not know it keep it without effect.
var joinMark raftlog.Nonce

// markJoin adds or removes joinMark, and reports whether State changed.
func (m *initialMember) markJoin(marked bool) (changed bool) {
	if m.State.Belongs() || slices.Contains(m.State.Left, joinMark) == marked {
		return false
	}

	left := slices.Clone(m.State.Left)
	if marked {
		m.State.Left = append(left, joinMark)
	} else {
		m.State.Left = slices.DeleteFunc(left, raftlog.Nonce.IsZero)
	}
	return true
}

// initialMember is the bootstrap state machine of one node. It does no I/O. Its methods report whether
// State changed, and the caller must persist a changed State before sending any message.
type initialMember struct {
	cluster string
	self    Peer
	nonce   raftlog.Nonce
	peers   []Peer // by name
	hash    [32]byte
	State   State
}

// newInitialMember returns the state machine of the node with the given name and nonce. If peers is
// empty, the node is not an initial member and only responds to requests.
func newInitialMember(cluster, name string, nonce raftlog.Nonce, peers []Peer, state State) *initialMember {
	m := &initialMember{
		cluster: cluster,
		self:    Peer{Name: name},
		nonce:   nonce,
		peers:   sorted(peers),
		hash:    listHash(cluster, peers),
		State:   state,
	}
	for _, p := range m.peers {
		if p.Name == name {
			m.self = p
		}
	}
	return m
}

// Founds reports whether this member is the founder: the one that may bootstrap the cluster.
func (m *initialMember) Founds() bool {
	return len(m.peers) > 0 && m.peers[0].Name == m.self.Name && !m.State.Renounced && !m.State.Belongs()
}

// Ask returns the bootstrap request to send to peers in a round: a probe if this member may
// bootstrap the cluster, and otherwise a request for the initial configuration.
func (m *initialMember) Ask(process, round uint64) genesisAsk {
	kind := askGenesis
	if m.Founds() {
		kind = askProbe
	}
	return genesisAsk{
		Kind:    kind,
		Name:    m.self.Name,
		Nonce:   m.nonce,
		Hash:    m.hash,
		Process: process,
		Round:   round,
	}
}

// Answer returns the response to a peer's request and whether State changed.
func (m *initialMember) Answer(ask genesisAsk) (answer genesisAnswer, changed bool) {
	answer = genesisAnswer{
		Name:    m.self.Name,
		Nonce:   m.nonce,
		Hash:    m.hash,
		Process: ask.Process,
		Round:   ask.Round,
	}

	if m.State.Recovered != nil {
		// The initial configuration is obsolete: a node that has not adopted it yet was
		// excluded by the recovery.
		answer.Kind = answerMember
		return answer, false
	}
	if g := m.State.Adopted; g != nil {
		answer.Kind = answerGenesis
		answer.Founding = g
		return answer, false
	}
	if m.State.Joined != nil {
		answer.Kind = answerMember
		return answer, false
	}

	if m.State.Renounced && ask.Kind != askShow {
		answer.Kind = answerRenounced // so that the sender can tell its operator why no cluster forms
		return answer, false
	}

	switch ask.Kind {
	case askGenesis:
		answer.Kind = answerUnconfigured
	case askProbe:
		return m.answerProbe(ask, answer)
	case askShow:
		return m.answerShow(ask, answer)
	default:
		answer.Kind = answerNo
	}
	return answer, false
}

// Strange reports whether ask is a probe from a bootstrapping node (founder) other than the one
// that this member has accepted. Before passing it to Answer, the caller must check that the
// founder's listed address responds with the same nonce. Otherwise a delayed probe from a dead
// incarnation could bind this member to an unreachable founder.
func (m *initialMember) Strange(ask genesisAsk) bool {
	return ask.Kind == askProbe && len(m.peers) > 0 && !m.State.Belongs() && ask.Name != m.self.Name && ask.Nonce != m.State.Bound
}

// answerProbe makes the probe's sender the only node that this member helps to bootstrap the
// cluster. It rejects nodes that held that role earlier, which may have counted an earlier
// response.
func (m *initialMember) answerProbe(ask genesisAsk, answer genesisAnswer) (genesisAnswer, bool) {
	answer.Kind = answerUnconfigured
	if ask.Hash != m.hash || ask.Name == m.self.Name {
		// This response cannot lead to a bootstrap: the member lists differ, or the probe comes
		// from this node or another one with its name.
		return answer, false
	}

	fromFounder := len(m.peers) > 0 && ask.Name == m.peers[0].Name
	if !fromFounder || slices.Contains(m.State.Left, ask.Nonce) {
		answer.Kind = answerNo
		return answer, false
	}

	if m.State.Bound == ask.Nonce {
		return answer, false
	}
	if !m.State.Bound.IsZero() {
		m.State.Left = append(slices.Clone(m.State.Left), m.State.Bound)
	}
	m.State.Bound = ask.Nonce
	return answer, true
}

// answerShow handles another node's initial configuration, shown to this node before it has
// bootstrapped a cluster. This node gives up bootstrapping unless the configuration lists it.
func (m *initialMember) answerShow(ask genesisAsk, answer genesisAnswer) (genesisAnswer, bool) {
	if ask.Founding == nil {
		answer.Kind = answerNo
		return answer, false
	}
	if _, ok := ask.Founding.lists(m.self.Name, m.nonce); ok {
		answer.Kind = answerNo // this node will poll for the configuration and adopt it
		return answer, false
	}

	answer.Kind = answerRenounced
	return answer, m.renounce()
}

func (m *initialMember) renounce() (changed bool) {
	changed = !m.State.Renounced
	m.State.Renounced = true
	return changed
}

// learned is the result of initialMember.Learn.
type learned uint8

const (
	// learnedAdopted means that the member is now in a cluster.
	learnedAdopted learned = iota + 1
	// learnedNotListed means that a cluster exists that does not list this incarnation.
	learnedNotListed
	// learnedShow means that the initial configuration must first be shown to the bootstrapping
	// node whose probe the member last accepted.
	learnedShow
)

// Learn processes a cluster's initial state, received from a peer. renounced is the nonce of
// the node that gave up bootstrapping a cluster of its own when it saw f, or zero.
func (m *initialMember) Learn(f *Founding, renounced raftlog.Nonce) (l learned, changed bool) {
	if m.State.Belongs() {
		return learnedAdopted, false
	}
	_, listed := f.lists(m.self.Name, m.nonce)
	reserved := listed && f.Founder == m.State.Bound
	if len(m.peers) == 0 && !reserved {
		return learnedNotListed, false // only Bootstrap can make this node an initial member
	}
	if !listed {
		return learnedNotListed, m.renounce()
	}

	// The founder that this member is bound to may have counted its response for another cluster.
	// So a different founder's configuration is adopted only after that one has given up.
	bound := m.State.Bound
	expectedFounder := f.Founder == m.nonce || f.Founder == bound
	boundGaveUp := !bound.IsZero() && bound == renounced
	if !expectedFounder && !boundGaveUp {
		return learnedShow, false
	}

	m.State.Adopted = f
	return learnedAdopted, true
}

// probeRound collects the responses to one round of bootstrap requests.
type probeRound struct {
	m              *initialMember
	process, round uint64
	answers        map[string]genesisAnswer // by the name of the peer that was called
}

// NewRound starts a round.
func (m *initialMember) NewRound(process, round uint64) *probeRound {
	return &probeRound{m: m, process: process, round: round, answers: map[string]genesisAnswer{}}
}

// Add records peer's response. It ignores responses to another process or round.
func (r *probeRound) Add(peer Peer, a genesisAnswer) {
	if a.Process == r.process && a.Round == r.round {
		r.answers[peer.Name] = a
	}
}

// Reached reports whether this incarnation responded at its own listed address. A bootstrapping
// node must check this before probing others. Otherwise a copy of its configuration on another
// machine could bind them to an incarnation that they cannot reach.
func (r *probeRound) Reached() bool {
	a, ok := r.answers[r.m.self.Name]
	return ok && a.Nonce == r.m.nonce
}

// Waiting returns an obstacle for each initial member that blocks the bootstrap.
func (r *probeRound) Waiting() []obstacle {
	var obstacles []obstacle
	seen := map[raftlog.Nonce]string{}
	for _, p := range r.m.peers {
		a, ok := r.answers[p.Name]
		add := func(why string) { obstacles = append(obstacles, obstacle{Peer: p, Why: why}) }
		switch {
		case !ok:
			add("no answer")
		case a.Kind != answerUnconfigured:
			add("rejects this node's bootstrap probe")
		case a.Name != p.Name:
			add("responds with the name " + a.Name)
		case a.Hash != r.m.hash:
			add("lists other initial members, or has other settings")
		case a.Nonce.IsZero():
			add("responds without a nonce")
		case p.Name == r.m.self.Name && a.Nonce != r.m.nonce:
			add("is served by a process other than this one")
		case seen[a.Nonce] != "":
			add("has a copy of the data directory of " + seen[a.Nonce])
		default:
			seen[a.Nonce] = p.Name
		}
	}
	return obstacles
}

// obstacle describes why an initial member blocks the bootstrap.
type obstacle struct {
	Peer Peer
	Why  string
}

// Found creates the cluster's initial configuration from this round's responses and adopts it.
// It returns nil if this member may not bootstrap the cluster or an initial member blocks it.
func (r *probeRound) Found(id raftlog.ClusterID) *Founding {
	if !r.m.Founds() || len(r.Waiting()) > 0 {
		return nil
	}

	f := &Founding{ClusterID: id, Founder: r.m.nonce}
	for _, p := range r.m.peers {
		f.Members = append(f.Members, FoundingMember{Name: p.Name, Nonce: r.answers[p.Name].Nonce, Addr: p.Addr})
	}
	r.m.State.Adopted = f
	return f
}

// Genesis returns an initial configuration that a peer sent in this round, or nil.
func (r *probeRound) Genesis() *Founding {
	for _, p := range r.m.peers {
		if a, ok := r.answers[p.Name]; ok && a.Kind == answerGenesis {
			return a.Founding
		}
	}
	return nil
}

// Exists reports whether a peer responded that it is in a cluster but has no initial
// configuration to offer.
func (r *probeRound) Exists() bool {
	for _, a := range r.answers {
		if a.Kind == answerMember {
			return true
		}
	}
	return false
}

// renounced returns the names of the peers that responded that they will never take part in a
// bootstrap.
func (r *probeRound) renounced() (names []string) {
	for _, p := range r.m.peers {
		if r.answers[p.Name].Kind == answerRenounced {
			names = append(names, p.Name)
		}
	}
	return names
}

// Join records that a cluster has admitted this node. joined is false if the node already
// adopted an initial configuration or joined with other IDs.
func (m *initialMember) Join(j Joined) (joined, changed bool) {
	if m.State.Belongs() {
		return m.State.Joined != nil && *m.State.Joined == j, false
	}
	m.State.Joined = &j
	return true, true
}

// Equal reports whether f and g have the same contents.
func (f *Founding) Equal(g *Founding) bool {
	return f == g || (f != nil && g != nil && bytes.Equal(appendFounding(nil, f), appendFounding(nil, g)))
}
