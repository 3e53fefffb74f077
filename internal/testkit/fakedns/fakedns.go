// Package fakedns provides a resolver whose lookups take a chosen time. It sends nothing over a network, and works in
// virtual time.
package fakedns

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"time"
)

// A Dial opens a connection, like net.Dialer.DialContext.
type Dial = func(ctx context.Context, network, addr string) (net.Conn, error)

// Resolver returns a resolver that finds 127.0.0.1 for every name, after the time that delay returns for the query.
func Resolver(delay func() time.Duration) *net.Resolver {
	return &net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return &server{open: ctx, delay: delay()}, nil
		},
	}
}

// Before returns a function that looks up a name, as net.Dialer would, and then calls dial.
func Before(dial Dial, delay func() time.Duration) Dial {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		if _, err := Resolver(delay).LookupNetIP(ctx, "ip4", "node.test."); err != nil {
			return nil, &net.OpError{Op: "dial", Net: network, Err: err}
		}
		return dial(ctx, network, addr)
	}
}

// A server is a connection to a name server, with the framing of DNS over TCP. It answers one query.
type server struct {
	net.Conn // nil
	open     context.Context
	delay    time.Duration
	response []byte
}

func (s *server) Write(query []byte) (int, error) {
	const header, typeA = 12, 1
	message := query[2:]

	end := header
	for message[end] != 0 {
		end += 1 + int(message[end])
	}
	asksForA := binary.BigEndian.Uint16(message[end+1:]) == typeA
	question := message[header : end+5]

	response := append([]byte{message[0], message[1], 0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, question...)
	if asksForA {
		response[7] = 1 // the number of answers
		response = append(response, 0xc0, header, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 1)
	}
	s.response = append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...)
	return len(query), nil
}

func (s *server) Read(p []byte) (int, error) {
	// The resolver's timeout for one query is ignored, since the delay stands for all name servers.
	for due := time.Now().Add(s.delay); time.Now().Before(due); {
		if s.open.Err() == context.Canceled {
			return 0, io.ErrClosedPipe
		}
		time.Sleep(min(time.Until(due), 100*time.Millisecond))
	}
	s.delay = 0

	n := copy(p, s.response)
	s.response = s.response[n:]
	return n, nil
}

func (*server) SetDeadline(time.Time) error { return nil }
func (*server) Close() error                { return nil }
