package transport

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
)

// Faults describes the faults of a link in one direction. Probabilities range from 0 to 1. The
// zero value is a reliable network with no latency.
type Faults struct {
	// Each delivery takes between MinLatency and MaxLatency.
	MinLatency, MaxLatency time.Duration
	// Loss, Duplicate, Reorder and Corrupt are the probabilities that a frame is dropped, is
	// delivered twice, may be overtaken by later frames, or has one bit flipped. The receiver's
	// checksum detects corruption. Corrupt also applies to calls, which then fail immediately.
	Loss, Duplicate, Reorder, Corrupt float64
	// CallLoss is the probability that a request or response is dropped. The call then blocks
	// until its deadline.
	CallLoss float64
}

// Network connects Memory transports. It derives faults from its seed separately for each link
// and class, so traffic on one link does not affect another. It is safe for concurrent use. If
// created inside a testing/synctest bubble, it runs in virtual time.
type Network struct {
	seed uint64

	mu struct {
		sync.Mutex
		nodes   map[string]*Memory // started and not closed
		faults  Faults
		cuts    map[direction]bool
		links   map[linkKey]*simLink
		streams map[*memConn]struct{}
		changed notify.Signal // broadcast by every Heal
	}
}

type direction struct{ from, to string }

type linkKey struct {
	direction
	lane lane
}

// simLink generates the faults of one kind of traffic in one direction between two nodes.
type simLink struct {
	rng *rand.Rand
	// last is the arrival time of the latest frame that was not reordered.
	last time.Time
}

// NewNetwork returns a Network with no faults. It does not use clk, which may be nil.
func NewNetwork(seed uint64, clk clock.Clock) *Network {
	n := &Network{seed: seed}
	n.mu.nodes = make(map[string]*Memory)
	n.mu.cuts = make(map[direction]bool)
	n.mu.links = make(map[linkKey]*simLink)
	n.mu.streams = make(map[*memConn]struct{})
	return n
}

// Transport returns a new, unstarted transport at addr. To simulate a crash and restart, close
// a transport and create another at its address. Messages in flight to the old one are lost.
func (n *Network) Transport(addr string) *Memory { return newMemory(n, addr) }

// SetFaults sets the faults of every link. It does not affect messages in flight.
func (n *Network) SetFaults(f Faults) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.faults = f
}

// Cut silently drops all traffic from one address to another, including messages in flight.
// Streams between the two stall and break after five seconds.
func (n *Network) Cut(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.cuts[direction{from, to}] = true
	for s := range n.mu.streams {
		if s.uses(from, to) {
			s.startCutTimerLocked()
		}
	}
}

// Heal undoes Cut for one direction.
func (n *Network) Heal(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.cuts, direction{from, to})
	n.announceLocked()
}

// HealAll undoes every Cut.
func (n *Network) HealAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.mu.cuts)
	n.announceLocked()
}

func (n *Network) announceLocked() {
	n.mu.changed.Broadcast()
}

// isCut reports whether a direction is cut, and returns a channel that is closed at the next
// Heal.
func (n *Network) isCut(from, to string) (bool, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.cuts[direction{from, to}], n.mu.changed.Wait()
}

func (n *Network) register(m *Memory) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.nodes[m.addr] != nil {
		return fmt.Errorf("transport: address %s is in use", m.addr)
	}
	n.mu.nodes[m.addr] = m
	return nil
}

func (n *Network) unregister(m *Memory) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.nodes[m.addr] == m {
		delete(n.mu.nodes, m.addr)
	}
}

// node returns the transport listening at addr, or nil.
func (n *Network) node(addr string) *Memory {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.nodes[addr]
}

func (n *Network) linkLocked(from, to string, l lane) *simLink {
	key := linkKey{direction{from, to}, l}
	link := n.mu.links[key]
	if link == nil {
		h := fnv.New64a()
		fmt.Fprintf(h, "%d %q %q", l, from, to)
		link = &simLink{rng: rand.New(rand.NewPCG(n.seed, h.Sum64()))}
		n.mu.links[key] = link
	}
	return link
}

// transit describes the simulated delivery of one message.
type transit struct {
	at      time.Time // arrival
	lost    bool
	corrupt bool
	bit     uint64 // the bit to flip, modulo the message's length
}

// frameTransits returns a frame's deliveries: none, one or two.
func (n *Network) frameTransits(from, to string, class Class) []transit {
	n.mu.Lock()
	defer n.mu.Unlock()

	f := n.mu.faults
	link := n.linkLocked(from, to, lane(class))
	if n.mu.cuts[direction{from, to}] || link.chance(f.Loss) {
		return nil
	}

	at := time.Now().Add(link.latency(f))
	if link.chance(f.Reorder) {
		at = at.Add(1 + time.Duration(link.rng.Int64N(int64(4*max(f.MaxLatency, time.Millisecond)))))
	} else {
		if at.Before(link.last) {
			at = link.last
		}
		link.last = at
	}

	transits := []transit{link.newTransit(f, at)}
	if link.chance(f.Duplicate) {
		transits = append(transits, link.newTransit(f, at.Add(link.latency(f))))
	}
	return transits
}

// callTransit returns the delivery of a request or response.
func (n *Network) callTransit(from, to string) transit {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := n.mu.faults
	link := n.linkLocked(from, to, laneCalls)
	ft := link.newTransit(f, time.Now().Add(link.latency(f)))
	ft.lost = n.mu.cuts[direction{from, to}] || link.chance(f.CallLoss)
	return ft
}

// streamArrival returns the arrival time of stream data sent now.
func (n *Network) streamArrival(from, to string) time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Now().Add(n.linkLocked(from, to, laneStream).latency(n.mu.faults))
}

func (l *simLink) chance(p float64) bool { return p > 0 && l.rng.Float64() < p }

func (l *simLink) latency(f Faults) time.Duration {
	if f.MaxLatency <= f.MinLatency {
		return f.MinLatency
	}
	return f.MinLatency + time.Duration(l.rng.Int64N(int64(f.MaxLatency-f.MinLatency)+1))
}

func (l *simLink) newTransit(f Faults, at time.Time) transit {
	ft := transit{at: at, corrupt: l.chance(f.Corrupt)}
	if ft.corrupt {
		ft.bit = l.rng.Uint64()
	}
	return ft
}

// apply corrupts b in place if the delivery is corrupt.
func (ft transit) apply(b []byte) {
	if ft.corrupt {
		bit := ft.bit % uint64(8*len(b))
		b[bit/8] ^= 1 << (bit % 8)
	}
}
