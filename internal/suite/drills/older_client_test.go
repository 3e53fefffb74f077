//go:build integration

package drills

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// olderClient connects the client "mailer" as release 0.13.0 does. The remedy replaces it with one of this release.
func olderClient(t *testing.T) (ask *stele.Node, remedy func()) {
	var network pipenet.Network
	secret := []byte("0123456789abcdef")
	member, err := stele.Open(t.Context(), stele.Config{
		Cluster:      "shop",
		Listener:     network.Listen("a:1"),
		Dialer:       network.Dial,
		Secret:       secret,
		Dir:          "data",
		FS:           simfs.New(1),
		JournalBytes: 1 << 20,
		DiskReserve:  -1,
	})
	require.NoError(t, err)
	t.Cleanup(member.Abort)

	conn, err := network.Dial(t.Context(), "tcp", "a:1")
	require.NoError(t, err)
	handshakeOfVersion1(t, conn, "shop", "mailer", secret)
	stop := keepAlive(t, conn)

	return member, func() {
		stop()
		client, err := stele.Connect(t.Context(), stele.ClientConfig{
			Cluster: "shop",
			Name:    "mailer",
			Addrs:   []string{"a:1"},
			Dialer:  network.Dial,
			Secret:  secret,
		})
		require.NoError(t, err)
		t.Cleanup(client.Abort)
	}
}

// handshakeOfVersion1 is a client's side of the handshake in transport/handshake_format.go and secret.go.
func handshakeOfVersion1(t *testing.T, conn net.Conn, cluster, name string, secret []byte) {
	const hello, knock, proof, laneCalls = 1, 4, 6, 3
	var transcript []byte

	mac := func(key []byte, parts ...[]byte) []byte {
		h := hmac.New(sha256.New, key)
		h.Write(slices.Concat(parts...))
		return h.Sum(nil)
	}
	sign := func(label string, identity []byte) []byte {
		key := mac(secret, []byte("stele join secret 1\x00"+cluster))
		return append(identity, mac(key, []byte(label), make([]byte, 32), transcript, identity)...)
	}
	send := func(kind byte, body []byte) {
		header := binary.LittleEndian.AppendUint16([]byte{0xf5, 'S', 'T', 'L', 1, 1, kind, laneCalls}, uint16(len(body)))
		sum := crc32.Checksum(slices.Concat(header, body), crc32.MakeTable(crc32.Castagnoli))
		message := append(binary.LittleEndian.AppendUint32(header, sum), body...)
		_, err := conn.Write(message)
		require.NoError(t, err)

		response := make([]byte, 46) // all of a challenge or counterproof, and the start of a welcome
		_, err = io.ReadFull(conn, response)
		require.NoError(t, err)
		transcript = slices.Concat(transcript, message, response)
	}

	identity := make([]byte, 40) // no IDs
	for _, text := range []string{cluster, name, ""} {
		identity = append(append(identity, byte(len(text))), text...)
	}
	send(knock, make([]byte, 32))
	send(proof, sign("dialler's proof\x00", nil))
	send(hello, sign("dialler's identity\x00", identity))
}

// keepAlive pings over a connection, and discards what it receives, until stop or the end of the test closes it.
func keepAlive(t *testing.T, conn net.Conn) (stop func()) {
	ping := []byte{0, 0, 0, 0, 0x0b, 0x0e, 0xdd, 0xfb, 0xdc}
	ctx, cancel := context.WithCancel(t.Context())

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _, _ = io.Copy(io.Discard, conn) })
	running.Go(func() {
		defer conn.Close()
		for clock.Sleep(ctx, time.Second, nil) == nil {
			_, _ = conn.Write(ping) // the drill fails if the connection ends early
		}
	})
	return cancel
}
