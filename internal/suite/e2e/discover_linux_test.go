//go:build integration

package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// answerDNS responds to one query with the addresses from 127.0.0.count down to 127.0.0.1.
func answerDNS(conn net.Conn, count byte) {
	defer conn.Close()
	var size uint16
	if binary.Read(conn, binary.BigEndian, &size) != nil {
		return
	}
	query := make([]byte, size)
	if _, err := io.ReadFull(conn, query); err != nil {
		return
	}

	const header, typeA = 12, 1
	nameEnd := header + bytes.IndexByte(query[header:], 0) + 1
	if binary.BigEndian.Uint16(query[nameEnd:]) != typeA {
		count = 0
	}
	response := append([]byte{query[0], query[1], 0x85, 0x80, 0, 1, 0, count, 0, 0, 0, 0}, query[header:nameEnd+4]...)
	for last := count; last > 0; last-- {
		response = append(response, 0xc0, header, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, last)
	}
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}

// Nine nodes with TLS have one name, which always lists the newest first. Every other node has a Dialer.
func TestOneDNSNameForAllNodes(t *testing.T) {
	longtest.Skip(t)
	var listed atomic.Int32
	system := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = system })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go answerDNS(server, byte(listed.Load()))
		return client, nil
	}}

	ca := newAuthority(t)
	port := 0
	var nodes []*stele.Node
	growTo := func(size int) {
		var listeners []net.Listener
		for i := len(nodes); i < size; i++ {
			listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.%d:%d", i+1, port))
			require.NoError(t, err)
			port = listener.Addr().(*net.TCPAddr).Port
			listeners = append(listeners, listener)
		}
		listed.Store(int32(size))

		for _, listener := range listeners {
			name := fmt.Sprint("n", len(nodes))
			cfg := stele.Config{
				Name:        name,
				Dir:         t.TempDir(),
				Join:        []string{fmt.Sprint("shop.test:", port)},
				Listener:    listener,
				TLS:         ca.tls(t, name),
				DiskReserve: -1,
			}
			if len(nodes)%2 == 0 {
				cfg.Dialer = new(net.Dialer).DialContext
			}
			node, err := stele.Open(t.Context(), cfg)
			require.NoError(t, err)
			t.Cleanup(node.Abort)
			nodes = append(nodes, node)
		}
	}

	growTo(3)
	created, err := nodes[0].Bootstrap(t.Context(), stele.BootstrapOptions{})
	require.NoError(t, err)
	require.True(t, created)

	growTo(9)
	requireOneCluster(t, time.Minute, nodes...)
	serves(t, nodes)
}
