package pipenet

import (
	"context"
	"net"
	"sync"
	"syscall"
)

// A Network connects dialers to listeners by address. The zero value is ready to use, and it is safe
// for concurrent use.
type Network struct {
	listeners sync.Map // of *listener, by address
	machines  sync.Map // of *machine, by address
}

type addr string

func (addr) Network() string  { return "tcp" }
func (a addr) String() string { return string(a) }

type listener struct {
	addr  addr
	conns chan net.Conn
	open  context.Context
	close context.CancelFunc
}

// Listen returns a listener, which replaces any other at the address.
func (n *Network) Listen(address string) net.Listener {
	l := &listener{addr: addr(address), conns: make(chan net.Conn)}
	l.open, l.close = context.WithCancel(context.Background())
	n.listeners.Store(address, l)
	return l
}

func (l *listener) Addr() net.Addr { return l.addr }
func (l *listener) Close() error   { l.close(); return nil }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

type accepted struct{ net.Conn }

func (accepted) RemoteAddr() net.Addr { return addr("dialer:1") }

// Dial connects to the listener at an address.
func (n *Network) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	return n.dial(ctx, new(machine), address)
}

// DialFrom returns a function like Dial, whose connections use the link of the machine with an address.
func (n *Network) DialFrom(from string) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, _, address string) (net.Conn, error) {
		return n.dial(ctx, n.machine(from), address)
	}
}

func (n *Network) dial(ctx context.Context, from *machine, address string) (net.Conn, error) {
	if v, ok := n.listeners.Load(address); ok {
		l := v.(*listener)
		to := n.machine(address)
		mine, theirs := pipe(from.routeTo(to), to.routeTo(from))
		select {
		case l.conns <- accepted{theirs}:
			return mine, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-l.open.Done():
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: addr(address), Err: syscall.ECONNREFUSED}
}
