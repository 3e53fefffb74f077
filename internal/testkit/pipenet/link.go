package pipenet

import (
	"sync"
	"time"
)

// packetBytes is the most that a connection sends before the other connections of its link get a turn.
const packetBytes = 32 << 10

// retransmitAfter is how long a sender takes to notice a lost packet, on top of a round trip.
const retransmitAfter = 200 * time.Millisecond

// A Link describes how one machine is connected to the network. Data crosses the link of its sender and
// then the link of its receiver. The zero Link is instant.
type Link struct {
	// Delay is the latency in each direction. A round trip between two machines takes twice the sum of their delays.
	Delay time.Duration
	// BitsPerSecond is the rate in each direction, which all connections of the machine share. 0 is unlimited.
	BitsPerSecond int64
	// PacketBytes, if not 0, lowers the size of a packet from 32 KiB. That costs CPU time, so use it only for thin links.
	PacketBytes int
	// Queue is the depth of the queue that all connections share, as in a modem with a large buffer. Writes return
	// while they fit in it. If it is 0, the connections take turns.
	Queue time.Duration
	// LoseEvery, if not 0, loses one packet in so many. It is sent again, and holds up its connection until then.
	LoseEvery int
	// LossPause is how much longer a lost packet holds up its connection while Queue is full. With real TCP it passes the
	// queue again, and may be lost again, so the pause is once or twice Queue. The packets behind it then arrive at once.
	// The pause shrinks with the packets in the queue, so there is next to none in the idle direction of a transfer.
	LossPause time.Duration
	// BlackHole discards all packets without notice. A connection that has lost one carries nothing more that way.
	BlackHole bool
}

// SetLink changes the link of the machine with an address, also for its open connections.
func (n *Network) SetLink(address string, l Link) {
	m := n.machine(address)
	m.up.set(l)
	m.down.set(l)
}

// SetPath adds a link that only the data from one machine to another crosses, also on their open connections.
func (n *Network) SetPath(from, to string, l Link) { n.machine(from).pathTo(n.machine(to)).set(l) }

// Stall makes the link of the machine with an address carry nothing for a time. It needs a link with a rate.
func (n *Network) Stall(address string, d time.Duration) {
	m := n.machine(address)
	m.up.stall(d)
	m.down.stall(d)
}

// Traffic returns the bytes that the machine with an address has sent and received.
func (n *Network) Traffic(address string) (sent, received int64) {
	m := n.machine(address)
	return m.up.total(), m.down.total()
}

// PathTraffic returns the bytes that one machine has sent to another.
func (n *Network) PathTraffic(from, to string) int64 {
	return n.machine(from).pathTo(n.machine(to)).total()
}

type machine struct {
	up, down direction
	paths    sync.Map // of *direction, by the receiving *machine
}

func (m *machine) pathTo(other *machine) *direction {
	d, _ := m.paths.LoadOrStore(other, new(direction))
	return d.(*direction)
}

func (m *machine) routeTo(other *machine) route { return route{&m.up, m.pathTo(other), &other.down} }

func (n *Network) machine(address string) *machine {
	m, _ := n.machines.LoadOrStore(address, new(machine))
	return m.(*machine)
}

// A direction is one half of a link.
type direction struct {
	mu      sync.Mutex
	link    Link
	free    time.Time // when it has sent all packets so far
	bytes   int64
	packets int
}

func (d *direction) set(l Link) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.link = l
}

func (d *direction) stall(lasting time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	d.free = now.Add(max(d.free.Sub(now), 0) + lasting)
}

func (d *direction) total() int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.bytes
}

// A transit is what happens to a packet on a link or a route.
type transit struct {
	wait    time.Duration // until it is sent
	blocked time.Duration // the part of wait for which its writer waits too
	delay   time.Duration // for which it then travels
	lost    bool          // once
	pause   time.Duration // see Link.LossPause
	dropped bool          // permanently
}

// carry queues a packet.
func (d *direction) carry(bytes int) transit {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.bytes += int64(bytes)
	d.packets++
	t := transit{
		delay:   d.link.Delay,
		lost:    d.link.LoseEvery > 0 && d.packets%d.link.LoseEvery == 0,
		dropped: d.link.BlackHole,
	}
	if d.link.BitsPerSecond == 0 {
		return t
	}

	if t.lost {
		bytes *= 2
	}
	now := time.Now()
	t.wait = max(d.free.Sub(now), 0) + time.Duration(8*bytes)*time.Second/time.Duration(d.link.BitsPerSecond)
	t.blocked = max(t.wait-d.link.Queue, 0)
	d.free = now.Add(t.wait)

	if t.lost && d.link.Queue > 0 {
		filled := float64(t.wait-t.blocked) / float64(d.link.Queue)
		t.pause = time.Duration(filled * float64(d.link.LossPause))
	}
	return t
}

// A route lists the links between a sender and its receiver.
type route []*direction

// packetBytes returns the size of the largest packet.
func (r route) packetBytes() int {
	size := packetBytes
	for _, d := range r {
		d.mu.Lock()
		if d.link.PacketBytes > 0 {
			size = min(size, d.link.PacketBytes)
		}
		d.mu.Unlock()
	}
	return size
}

// send waits until a packet is sent or queued. It returns how long that then takes to arrive, and whether it does.
func (r route) send(bytes int) (delay time.Duration, arrives bool) {
	var all transit
	for _, d := range r {
		t := d.carry(bytes)
		all.wait = max(all.wait, t.wait)
		all.blocked = max(all.blocked, t.blocked)
		all.delay += t.delay
		all.pause += t.pause
		all.lost = all.lost || t.lost
		all.dropped = all.dropped || t.dropped
	}

	if all.blocked > 0 {
		time.Sleep(all.blocked)
	}

	delay = all.wait - all.blocked + all.delay
	if all.lost {
		delay += retransmitAfter + 2*all.delay + all.pause
	}
	return delay, !all.dropped
}
