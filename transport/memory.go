package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/zapslog"
)

// DefaultMaxFrame is the default size limit of a frame, request or response, in bytes.
const DefaultMaxFrame = 32 << 20

// Memory is an in-process Transport on a Network. It encodes and decodes all data as a real
// network would, so sender and receiver share no memory. It runs one delivery goroutine per
// sending peer and class, and one per call or stream being served. Close stops them all.
type Memory struct {
	net  *Network
	addr string
	// ctx is canceled when Close is called.
	ctx    context.Context
	cancel context.CancelFunc
	self   atomic.Pointer[self] // nil before Start
	stats  counters

	mu struct {
		sync.Mutex
		closed  bool
		h       guarded
		inboxes map[inboxKey]*inbox
		conns   map[*memConn]struct{} // streams opened or served
	}
	wg sync.WaitGroup
}

// self is the local identity and its encoding.
type self struct {
	Peer
	encoded []byte
}

func newSelf(addr string, id Identity) *self {
	p := Peer{Addr: addr, Identity: id}
	return &self{Peer: p, encoded: appendPeer(nil, p)}
}

func newMemory(n *Network, addr string) *Memory {
	m := &Memory{net: n, addr: addr}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.mu.inboxes = make(map[inboxKey]*inbox)
	m.mu.conns = make(map[*memConn]struct{})
	return m
}

// Start implements Transport.
func (m *Memory) Start(id Identity, h Handler) error {
	if err := id.Validate(); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return ErrClosed
	}
	if m.self.Load() != nil {
		return errStarted
	}

	m.mu.h = guarded{h: h, log: zapslog.Default()}
	m.self.Store(newSelf(m.addr, id)) // before peers can reach this node
	if err := m.net.register(m); err != nil {
		m.self.Store(nil)
		return err
	}
	return nil
}

// errStarted is returned by a second call to Start.
var errStarted = errors.New("transport: already started")

// SetIdentity implements Transport.
func (m *Memory) SetIdentity(id Identity) {
	if id.Validate() != nil || m.self.Load() == nil {
		return
	}

	m.self.Store(newSelf(m.addr, id))
	for _, c := range m.openConns() {
		if Admit(id, c.otherThan(m).self.Load().Identity) != 0 {
			c.sever(ErrInterrupted)
		}
	}
}

// Addr implements Transport.
func (m *Memory) Addr() string { return m.addr }

// Stats implements Transport.
func (m *Memory) Stats() Stats { return m.stats.snapshot() }

// Close implements Transport.
func (m *Memory) Close() error {
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()

	m.net.unregister(m)
	m.cancel()
	for _, c := range m.openConns() {
		c.sever(fmt.Errorf("%w: %w", ErrInterrupted, ErrClosed))
	}

	m.wg.Wait()
	return nil
}

func (m *Memory) openConns() []*memConn {
	m.mu.Lock()
	defer m.mu.Unlock()
	conns := make([]*memConn, 0, len(m.mu.conns))
	for c := range m.mu.conns {
		conns = append(conns, c)
	}
	return conns
}

// spawn starts a goroutine that Close waits for. It returns false after Close.
func (m *Memory) spawn(f func(h guarded)) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	h := m.mu.h
	m.wg.Go(func() { f(h) })
	return true
}

// Send implements Transport.
func (m *Memory) Send(to string, class Class, frame []byte) {
	if class >= NumClasses {
		return
	}

	me := m.self.Load()
	dst := m.net.node(to)
	if me == nil || dst == nil || m.ctx.Err() != nil || len(frame) > DefaultMaxFrame {
		m.stats.classes[class].dropped.add(1, len(frame))
		return
	}

	in := dst.inbox(m.addr, class)
	if in.full() {
		m.stats.classes[class].dropped.add(1, len(frame))
		return
	}

	m.stats.classes[class].sent.add(1, len(frame))
	for _, ft := range m.net.frameTransits(m.addr, to, class) {
		encoded := appendFrame(make([]byte, 0, frameHeaderSize+len(frame)), frameMessage, nil, frame)
		ft.apply(encoded)
		in.put(delivery{at: ft.at, src: m, sender: me.encoded, frame: encoded})
	}
}

type inboxKey struct {
	from  string
	class Class
}

// inbox delivers the frames of one sender and class in order of arrival.
type inbox struct {
	m    *Memory
	key  inboxKey
	wake chan struct{} // buffered

	mu      sync.Mutex
	waiting []delivery // sorted by arrival time, then by insertion
	cost    int        // of waiting, in bytes

	// The sender's last identity, encoded and decoded. Only run uses these fields.
	sender []byte
	peer   Peer
}

type delivery struct {
	at     time.Time
	src    *Memory
	sender []byte // the sender's encoded identity
	frame  []byte
}

// inbox returns a sender's inbox, starting its goroutine if necessary. After Close, the
// returned inbox is never read.
func (m *Memory) inbox(from string, class Class) *inbox {
	key := inboxKey{from, class}
	m.mu.Lock()
	defer m.mu.Unlock()

	in := m.mu.inboxes[key]
	if in == nil {
		in = &inbox{m: m, key: key, wake: make(chan struct{}, 1)}
		if m.mu.closed {
			return in
		}
		m.mu.inboxes[key] = in
		h := m.mu.h
		m.wg.Go(func() { in.run(h) })
	}
	return in
}

// inboxBytes is the size at which an inbox takes no more frames. It matches TCP's default queues.
const inboxBytes = 64 << 20

func (in *inbox) full() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.cost >= inboxBytes
}

func (in *inbox) put(d delivery) {
	in.mu.Lock()
	in.cost += itemOverhead + len(d.frame)
	i := len(in.waiting)
	for i > 0 && in.waiting[i-1].at.After(d.at) {
		i--
	}
	in.waiting = append(in.waiting, delivery{})
	copy(in.waiting[i+1:], in.waiting[i:])
	in.waiting[i] = d
	in.mu.Unlock()

	poke(in.wake)
}

// poke signals ch, which has a buffer of one, without blocking.
func poke(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

func (in *inbox) run(h guarded) {
	for in.m.ctx.Err() == nil {
		d, wait, ok := in.next()
		switch {
		case !ok:
			select {
			case <-in.wake:
			case <-in.m.ctx.Done():
			}
		case wait > 0:
			t := time.NewTimer(wait)
			select {
			case <-t.C:
			case <-in.wake: // a new frame may be due earlier
			case <-in.m.ctx.Done():
			}
			t.Stop()
		default:
			in.deliver(h, d)
		}
	}
}

// next dequeues the next delivery if it is due, and otherwise returns the time until it is.
func (in *inbox) next() (d delivery, wait time.Duration, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.waiting) == 0 {
		return d, 0, false
	}

	d = in.waiting[0]
	if wait = time.Until(d.at); wait > 0 {
		return d, wait, true
	}

	in.cost -= itemOverhead + len(d.frame)
	in.waiting[0] = delivery{}
	in.waiting = in.waiting[1:]
	return d, 0, true
}

func (in *inbox) deliver(h guarded, d delivery) {
	if cut, _ := in.m.net.isCut(in.key.from, in.m.addr); cut || d.src.ctx.Err() != nil {
		return
	}

	_, frame, err := decodeFrame(d.frame, DefaultMaxFrame)
	if err != nil {
		in.m.stats.corrupt.Add(1)
		return
	}

	if !bytes.Equal(in.sender, d.sender) {
		if in.peer, err = decodePeer(d.sender); err != nil {
			return
		}
		in.sender = d.sender
	}
	if Admit(in.m.self.Load().Identity, in.peer.Identity) != 0 {
		in.m.stats.refused.Add(1)
		return
	}

	in.m.stats.classes[in.key.class].received.add(1, len(frame))
	// If the handler panics, the frame is lost, as it would be over TCP.
	_ = h.frame(in.peer, in.key.class, frame)
}

// sleepUntil waits until t. It returns false if ctx is done or m is closed first.
func (m *Memory) sleepUntil(ctx context.Context, t time.Time) bool {
	return sleep(ctx, m.ctx, time.Until(t))
}

// sleep waits for d. It returns false if either context is done first.
func sleep(a, b context.Context, d time.Duration) bool {
	if d <= 0 {
		return a.Err() == nil && b.Err() == nil
	}

	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-a.Done():
	case <-b.Done():
	}
	return false
}
