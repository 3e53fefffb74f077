package membership

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/raftlog"
)

var genesisSeeds = flag.Uint64("genesis.seeds", longtest.Pick[uint64](500, 2000), "how many orders of events to try")

// simulation runs initial members with messages and crashes ordered by a seed. As in Genesis,
// saves are atomic and precede the messages that depend on them.
type simulation struct {
	rng     *rand.Rand
	peers   []Peer
	byAddr  map[string]*incarnation // by address
	outside []*incarnation          // copies of a configuration on other machines, which can call but not be reached
	gone    []*incarnation          // incarnations whose disk was wiped
	wires   []wire
	nonces  byte
	ids     byte
}

// incarnation is a data directory and the process that runs on it.
type incarnation struct {
	m       *initialMember
	process uint64
	number  uint64
	round   *probeRound
}

// wire is a request or response in flight.
type wire struct {
	from   *incarnation
	to     Peer
	ask    genesisAsk
	answer *genesisAnswer
	then   func(genesisAnswer)
}

func newSimulation(seed uint64, members int) *simulation {
	w := &simulation{rng: rand.New(rand.NewPCG(seed, 1)), byAddr: map[string]*incarnation{}}
	for i := range members {
		name := string(rune('a' + i))
		w.peers = append(w.peers, Peer{Name: name, Addr: name})
	}
	for _, p := range w.peers {
		w.byAddr[p.Addr] = w.newIncarnation(p.Name)
	}
	return w
}

func (w *simulation) newIncarnation(name string) *incarnation {
	w.nonces++
	return &incarnation{m: newInitialMember("c", name, raftlog.Nonce{w.nonces}, w.peers, State{}), process: uint64(w.nonces) << 32}
}

func (w *simulation) all() []*incarnation {
	var all []*incarnation
	for _, p := range w.peers {
		all = append(all, w.byAddr[p.Addr])
	}
	return append(all, w.outside...)
}

// current reports whether an incarnation still has its disk.
func (w *simulation) current(l *incarnation) bool {
	for _, o := range w.all() {
		if o == l {
			return true
		}
	}
	return false
}

func (w *simulation) send(from *incarnation, to Peer, ask genesisAsk, then func(genesisAnswer)) {
	process := from.process
	w.wires = append(w.wires, wire{from: from, to: to, ask: ask, then: func(a genesisAnswer) {
		if w.current(from) && from.process == process {
			then(a)
		}
	}})
}

// beginRound polls all peers, as Genesis.runRound does.
func (w *simulation) beginRound(l *incarnation) {
	if l.m.State.Belongs() {
		return
	}
	l.number++
	l.round = l.m.NewRound(l.process, l.number)
	ask := l.m.Ask(l.process, l.number)
	askAll := func() {
		for _, p := range w.peers {
			w.send(l, p, ask, func(a genesisAnswer) {
				if l.round != nil {
					l.round.Add(p, a)
				}
			})
		}
	}
	if ask.Kind != askProbe {
		askAll()
		return
	}
	reached := false
	w.send(l, l.m.self, ask, func(a genesisAnswer) {
		if l.round != nil && !reached {
			l.round.Add(l.m.self, a)
			if reached = l.round.Reached(); reached {
				askAll()
			}
		}
	})
}

func (w *simulation) endRound(l *incarnation) {
	r := l.round
	l.round = nil
	if r == nil || l.m.State.Belongs() {
		return
	}
	if f := r.Genesis(); f != nil {
		w.learn(l, f)
	}
	if !l.m.State.Belongs() && r.Exists() {
		l.m.renounce()
	}
	if r.Genesis() != nil || r.Exists() {
		return
	}
	w.ids++
	if f := r.Found(raftlog.ClusterID{w.ids}); f != nil {
		offer := l.m.Ask(l.process, l.number)
		offer.Kind, offer.Founding = askOffer, f
		for _, p := range w.peers {
			w.send(l, p, offer, func(genesisAnswer) {})
		}
	}
}

func (w *simulation) learn(l *incarnation, f *Founding) {
	if learned, _ := l.m.Learn(f, raftlog.Nonce{}); learned != learnedShow {
		return
	}
	show := l.m.Ask(l.process, 0)
	show.Kind, show.Founding = askShow, f
	w.send(l, w.peers[0], show, func(a genesisAnswer) {
		if a.Kind == answerGenesis {
			l.m.Learn(a.Founding, raftlog.Nonce{})
		} else if a.Kind == answerRenounced || a.Kind == answerMember {
			l.m.Learn(f, a.Nonce)
		}
	})
}

// deliver delivers message i. If twice is true, the message also stays in flight.
func (w *simulation) deliver(i int, twice bool) {
	m := w.wires[i]
	if !twice {
		w.wires = append(w.wires[:i:i], w.wires[i+1:]...)
	}
	if m.answer != nil {
		m.then(*m.answer)
		return
	}
	l := w.byAddr[m.to.Addr]
	ask := m.ask
	if ask.Kind == askOffer {
		w.learn(l, ask.Founding)
		ask.Kind = askGenesis
	}
	reply := func() {
		a, _ := l.m.Answer(ask)
		w.wires = append(w.wires, wire{from: m.from, to: m.to, answer: &a, then: m.then})
	}
	if !l.m.Strange(ask) {
		reply()
		return
	}
	bound := l.m.State.Bound
	back := l.m.Ask(l.process, 0)
	back.Kind = askGenesis
	w.send(l, w.peers[0], back, func(a genesisAnswer) {
		if a.Nonce == ask.Nonce && (!l.m.Strange(ask) || l.m.State.Bound == bound) {
			reply()
		}
	})
}

// elects reports whether a majority of a cluster's initial members remain, so that it can elect
// a leader and admit nodes. A member that missed the Founding counts if it joined.
func (w *simulation) elects(id raftlog.ClusterID) bool {
	var f *Founding
	for _, l := range append(w.all(), w.gone...) {
		if a := l.m.State.Adopted; a != nil && a.ClusterID == id {
			f = a
		}
	}
	n := 0
	for _, p := range w.peers {
		m := w.byAddr[p.Addr].m
		if _, ok := f.lists(m.self.Name, m.nonce); ok && m.State.Belongs() {
			n++
		}
	}
	return n > len(f.Members)/2
}

// join makes an incarnation that renounced join its peers' cluster.
func (w *simulation) join(l *incarnation) {
	if l.m.State.Belongs() || !l.m.State.Renounced {
		return
	}
	for _, p := range w.peers {
		if j, ok := w.byAddr[p.Addr].m.State.Place(p.Name, w.byAddr[p.Addr].m.nonce); ok && w.elects(j.ClusterID) {
			l.m.Join(Joined{ClusterID: j.ClusterID, Node: 99, Replica: 99})
			return
		}
	}
}

func (w *simulation) restart(l *incarnation) {
	l.process++
	l.round = nil
	l.m = newInitialMember("c", l.m.self.Name, l.m.nonce, w.peers, l.m.State)
}

func (w *simulation) wipe(addr string) {
	old := w.byAddr[addr]
	w.gone = append(w.gone, old)
	w.byAddr[addr] = w.newIncarnation(old.m.self.Name)
}

// check verifies that the current incarnations never form two clusters.
func (w *simulation) check() error {
	var first *Founding
	var joined raftlog.ClusterID
	for _, l := range w.all() {
		if j := l.m.State.Joined; j != nil {
			if !joined.IsZero() && joined != j.ClusterID {
				return fmt.Errorf("two clusters were joined: %v and %v", joined, j.ClusterID)
			}
			joined = j.ClusterID
		}
		f := l.m.State.Adopted
		if f == nil {
			continue
		}
		if _, ok := f.lists(l.m.self.Name, l.m.nonce); !ok {
			return fmt.Errorf("%s adopted a genesis that does not list it", l.m.self.Name)
		}
		if first != nil && !first.Equal(f) {
			return fmt.Errorf("two clusters: %v and %v", first.ClusterID, f.ClusterID)
		}
		first = f
	}
	if first != nil && !joined.IsZero() && first.ClusterID != joined {
		return fmt.Errorf("two clusters: %v and, joined, %v", first.ClusterID, joined)
	}
	return nil
}

// step performs one random event. Wipes and impostors are limited by wipes.
func (w *simulation) step(wipes *int) {
	all := w.all()
	l := all[w.rng.IntN(len(all))]
	switch n := w.rng.IntN(100); {
	case n < 12:
		w.beginRound(l)
	case n < 24:
		w.endRound(l)
	case n < 27:
		w.restart(l)
	case n < 28 && *wipes > 0:
		*wipes--
		w.wipe(w.peers[w.rng.IntN(len(w.peers))].Addr)
	case n < 31 && n >= 29:
		w.join(w.byAddr[w.peers[w.rng.IntN(len(w.peers))].Addr])
	case n < 29 && len(w.outside) == 0:
		w.outside = append(w.outside, w.newIncarnation(w.peers[w.rng.IntN(len(w.peers))].Name))
	case n < 36 && len(w.wires) > 0:
		i := w.rng.IntN(len(w.wires))
		w.wires = append(w.wires[:i:i], w.wires[i+1:]...)
	case len(w.wires) > 0:
		// Usually deliver the newest message, so that rounds complete, and sometimes a very old
		// one.
		i := len(w.wires) - 1
		if w.rng.IntN(3) == 0 {
			i = w.rng.IntN(len(w.wires))
		}
		w.deliver(i, w.rng.IntN(10) == 0)
	}
}

// settle lets each member poll in turn over a reliable network.
func (w *simulation) settle() {
	w.wires, w.outside = nil, nil
	for range 6 {
		for _, p := range w.peers {
			l := w.byAddr[p.Addr]
			w.restart(l)
			w.beginRound(l)
			for len(w.wires) > 0 {
				w.deliver(0, false)
			}
			w.endRound(l)
			for len(w.wires) > 0 {
				w.deliver(0, false)
			}
			w.join(l)
		}
	}
}

// Property: J2
func TestGenesisNeverMakesTwoClusters(t *testing.T) {
	longtest.SkipSlow(t)
	seeds := *genesisSeeds
	if testing.Short() {
		seeds /= 4
	}
	founded, wiped := 0, 0
	for seed := range seeds {
		w := newSimulation(seed, 3+int(seed%3))
		wipes := int(seed % 4)
		for step := range 150 + int(seed%400) {
			w.step(&wipes)
			require.NoError(t, w.check(), "seed %d step %d", seed, step)
		}
		w.settle()
		require.NoError(t, w.check(), "seed %d after settling", seed)
		in := 0
		var cluster raftlog.ClusterID
		for _, l := range w.all() {
			if j, ok := l.m.State.Place(l.m.self.Name, l.m.nonce); ok {
				in++
				cluster = j.ClusterID
			}
		}
		switch {
		case len(w.gone) == 0:
			require.Equal(t, len(w.peers), in, "seed %d: no disk was lost, so all must be members", seed)
		case in > 0 && w.elects(cluster):
			wiped++
			require.Equal(t, len(w.peers), in, "seed %d: there is a cluster with a leader, all must be in", seed)
		case in > 0:
			wiped++
			// No majority of the initial members remains. Every node that can learn of the
			// cluster knows that it is not listed. Wiping the founder twice may leave a member
			// bound to an unreachable incarnation.
			founders := 0
			for _, l := range w.gone {
				if l.m.self == w.peers[0] {
					founders++
				}
			}
			for _, l := range w.all() {
				s := l.m.State
				require.True(t, s.Belongs() || s.Renounced || founders > 1, "seed %d: %s is not a member and has not renounced", seed, l.m.self.Name)
			}
		}
		if in > 0 {
			founded++
		}
	}
	require.Greater(t, uint64(founded), seeds/2)
	require.Greater(t, uint64(wiped), seeds/10)
}

// Property: J2
func TestEarlierFounderIsRejected(t *testing.T) {
	peers := []Peer{{"a", "a"}, {"b", "b"}, {"c", "c"}}
	c := newInitialMember("c", "c", raftlog.Nonce{3}, peers, State{})
	probe := func(nonce byte) genesisAnswer {
		a, _ := c.Answer(newInitialMember("c", "a", raftlog.Nonce{nonce}, peers, State{}).Ask(1, 1))
		return a
	}
	require.Equal(t, answerUnconfigured, probe(1).Kind)
	require.Equal(t, answerUnconfigured, probe(2).Kind)
	require.Equal(t, answerNo, probe(1).Kind, "the first incarnation may have counted the earlier response")

	// The first incarnation bootstrapped before losing its disk. Its offer arrives late, when
	// the second may be relying on this member's response.
	first := &Founding{ClusterID: raftlog.ClusterID{1}, Founder: raftlog.Nonce{1}}
	for i, p := range peers {
		first.Members = append(first.Members, FoundingMember{Name: p.Name, Nonce: raftlog.Nonce{byte(i + 1)}, Addr: p.Addr})
	}
	learned, changed := c.Learn(first, raftlog.Nonce{})
	require.Equal(t, learnedShow, learned)
	require.False(t, changed)
	learned, _ = c.Learn(first, raftlog.Nonce{9})
	require.Equal(t, learnedShow, learned, "another incarnation's renouncement does not unbind it")
	learned, changed = c.Learn(first, raftlog.Nonce{2})
	require.Equal(t, learnedAdopted, learned)
	require.True(t, changed)
}

// Property: J2
func TestStaleResponsesAreIgnored(t *testing.T) {
	peers := []Peer{{"a", "a"}, {"b", "b"}}
	a := newInitialMember("c", "a", raftlog.Nonce{1}, peers, State{})
	b := newInitialMember("c", "b", raftlog.Nonce{2}, peers, State{})
	self, _ := a.Answer(a.Ask(7, 2))
	for _, late := range []genesisAsk{a.Ask(7, 1), a.Ask(6, 2)} {
		r := a.NewRound(7, 2)
		r.Add(peers[0], self)
		answer, _ := b.Answer(late)
		r.Add(peers[1], answer)
		require.Nil(t, r.Found(raftlog.ClusterID{1}))
		require.Equal(t, []obstacle{{peers[1], "no answer"}}, r.Waiting())
	}
	r := a.NewRound(7, 2)
	r.Add(peers[0], self)
	answer, _ := b.Answer(a.Ask(7, 2))
	r.Add(peers[1], answer)
	require.NotNil(t, r.Found(raftlog.ClusterID{1}))
}
