package pipenet

import (
	"sync"
	"time"
)

// packetBytes is the most that a connection sends before the other connections of its link get a turn.
const packetBytes = 32 << 10

// A Link describes how one machine is connected to the network. Data crosses the link of its sender and
// then the link of its receiver. The zero Link is instant.
type Link struct {
	// Delay is the latency in each direction. A round trip between two machines takes twice the sum of their delays.
	Delay time.Duration
	// BitsPerSecond is the rate in each direction, which all connections of the machine share. 0 is unlimited.
	BitsPerSecond int64
}

// SetLink changes the link of the machine with an address, also for its open connections.
func (n *Network) SetLink(address string, l Link) {
	m := n.machine(address)
	m.up.set(l)
	m.down.set(l)
}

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

type machine struct{ up, down direction }

func (n *Network) machine(address string) *machine {
	m, _ := n.machines.LoadOrStore(address, new(machine))
	return m.(*machine)
}

// A direction is one half of a link.
type direction struct {
	mu    sync.Mutex
	link  Link
	free  time.Time // when it has sent all packets so far
	bytes int64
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

// carry queues a packet. It returns how long that waits until it is sent, and how long it then travels.
func (d *direction) carry(bytes int) (wait, delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.bytes += int64(bytes)
	if d.link.BitsPerSecond == 0 {
		return 0, d.link.Delay
	}

	now := time.Now()
	wait = max(d.free.Sub(now), 0) + time.Duration(8*bytes)*time.Second/time.Duration(d.link.BitsPerSecond)
	d.free = now.Add(wait)
	return wait, d.link.Delay
}

// A route lists the links between a sender and its receiver.
type route []*direction

// send waits until a packet is sent, and returns how long it then travels.
func (r route) send(bytes int) (delay time.Duration) {
	var longest time.Duration
	for _, d := range r {
		wait, travel := d.carry(bytes)
		longest = max(longest, wait)
		delay += travel
	}

	if longest > 0 {
		time.Sleep(longest)
	}
	return delay
}
