package main

import (
	"bytes"
	"net"
	"time"
)

// A network implements Encrypter, and Delayer with a relay in front of each node. The kernel's netem would need
// root and a module, and would also delay the clients of some subjects.
type network struct {
	credentials
	delay  time.Duration
	relays []net.Listener
}

func (n *network) Encrypt(c credentials) { n.credentials = c }

func (n *network) SetDelay(oneWay time.Duration) { n.delay = oneWay }

// expose returns the addresses at which other nodes are to reach some listeners.
func (n *network) expose(addrs []string) (public []string, err error) {
	if n.delay == 0 {
		return addrs, nil
	}
	for _, addr := range addrs {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		n.relays = append(n.relays, l)
		public = append(public, l.Addr().String())
		go n.serve(l, addr)
	}
	return public, nil
}

func (n *network) serve(l net.Listener, addr string) {
	for {
		caller, err := l.Accept()
		if err != nil {
			return
		}
		node, err := net.Dial("tcp", addr)
		if err != nil {
			caller.Close()
			continue
		}
		go relay(node, caller, n.delay)
		go relay(caller, node, n.delay)
	}
}

// closeRelays stops accepting connections. Open ones end with their nodes.
func (n *network) closeRelays() {
	for _, l := range n.relays {
		l.Close()
	}
}

// relay copies src to dst, each byte after a delay, and then closes dst.
func relay(dst, src net.Conn, delay time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		for buf := make([]byte, 256<<10); ; {
			n, err := src.Read(buf)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buf[:n]), time.Now().Add(delay)}
		}
	}()
	defer dst.Close()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		if _, err := dst.Write(c.data); err != nil {
			src.Close() // ends the loop
		}
	}
}
