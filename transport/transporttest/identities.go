package transporttest

import (
	"context"
	"sync/atomic"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

// countAll counts everything that reaches a handler.
func countAll(reached *atomic.Int64) func(*node) {
	return func(n *node) {
		n.frame = func(transport.Peer, transport.Class, []byte) { reached.Add(1) }
		n.call = func(context.Context, transport.Peer, string, []byte) ([]byte, error) {
			reached.Add(1)
			return nil, nil
		}
		n.stream = func(context.Context, transport.Peer, string, transport.Stream) error {
			reached.Add(1)
			return nil
		}
	}
}

// refused sends every kind of traffic and returns the call's error.
func refused(t *check, from, to *node) *transport.HandshakeError {
	for _, class := range classes() {
		from.Send(to.Addr(), class, []byte("intruder"))
	}

	_, err := from.OpenStream(within(t), to.Addr(), "m")
	require.ErrorIs(t, err, transport.ErrUnreachable)
	_, err = from.Call(within(t), to.Addr(), "m", nil)
	require.ErrorIs(t, err, transport.ErrUnreachable)
	var handshake *transport.HandshakeError
	require.ErrorAs(t, err, &handshake)
	require.NotContains(t, err.Error(), "secret", "the error discloses the peer's identity")
	return handshake
}

func otherCluster(t *check, net Network) {
	var reached atomic.Int64
	other := transport.Identity{Cluster: "secret-orders", Name: "secret-1", ClusterID: [16]byte{7}}
	a := begin(t, net.New(), identity("a"))
	b := begin(t, net.New(), other, countAll(&reached))
	e := refused(t, a, b)
	require.Equal(t, transport.RefusedSilently, e.Reason)
	eventually(t, "b counts the refusals", func() bool { return b.Stats().Refused >= 2 })
	require.Zero(t, reached.Load())
}

// withID returns an identity with a cluster ID.
func withID(name string, id byte) transport.Identity {
	i := identity(name)
	i.ClusterID[0] = id
	return i
}

func clusterIDs(t *check, net Network) {
	var reached atomic.Int64
	one := begin(t, net.New(), withID("one", 1))
	none := begin(t, net.New(), withID("none", 0))
	two := begin(t, net.New(), withID("two", 2), countAll(&reached))

	require.Equal(t, transport.RefusedClusterID, refused(t, one, two).Reason)
	require.Zero(t, reached.Load())

	for _, pair := range [][2]*node{{one, none}, {none, one}, {none, two}} {
		_, err := pair[0].Call(within(t), pair[1].Addr(), "m", nil)
		require.NoError(t, err)
	}
}

func identityLater(t *check, net Network) {
	froms := make(chan transport.Peer, 100)
	a, b := two(t, net, func(n *node) {
		n.call = func(_ context.Context, from transport.Peer, _ string, _ []byte) ([]byte, error) {
			put(t, froms, from)
			return nil, nil
		}
	})
	call := func() error {
		_, err := a.Call(within(t), b.Addr(), "m", nil)
		return err
	}

	require.NoError(t, call())
	require.Equal(t, identity("a"), next(t, froms).Identity)
	a.Send(b.Addr(), transport.Append, nil)
	require.Equal(t, identity("a"), next(t, b.frames).from.Identity)

	known := identity("a")
	known.ClusterID[0] = 1
	known.Node = 77
	known.Epoch = 3
	a.SetIdentity(known)
	require.NoError(t, call())
	require.Equal(t, known, next(t, froms).Identity, "what is sent after SetIdentity carries it")
	a.Send(b.Addr(), transport.Append, nil)
	require.Equal(t, known, next(t, b.frames).from.Identity)

	// Once b has a different cluster ID, it rejects a.
	elsewhere := identity("b")
	elsewhere.ClusterID[0] = 2
	b.SetIdentity(elsewhere)
	eventually(t, "a is refused", func() bool { return call() != nil })
	for len(froms) > 0 {
		<-froms
	}
	require.Equal(t, transport.RefusedClusterID, refused(t, a, b).Reason)
	require.Empty(t, froms)

	// Restoring the identity restores communication.
	b.SetIdentity(identity("b"))
	eventually(t, "a is accepted", func() bool { return call() == nil })
}

func identityIgnored(t *check, net Network) {
	early := net.New()
	early.SetIdentity(identity("too early"))
	a := begin(t, early, identity("a"))
	b := begin(t, net.New(), identity("b"))

	a.SetIdentity(transport.Identity{Cluster: "conformance", Node: 5})
	a.Send(b.Addr(), transport.Control, nil)
	require.Equal(t, identity("a"), next(t, b.frames).from.Identity)
}

func identityBreaksStreams(t *check, net Network) {
	a := begin(t, net.New(), withID("a", 1))
	b := begin(t, net.New(), identity("b"))
	s := open(t, a, b, "echo")
	_, err := s.Write([]byte("x"))
	require.NoError(t, err)
	_, err = s.Read(make([]byte, 1))
	require.NoError(t, err)

	b.SetIdentity(withID("b", 2))
	require.ErrorIs(t, readUntilError(s), transport.ErrInterrupted)
}

func cloneRefused(t *check, net Network) {
	var reached atomic.Int64
	id := withID("a", 1)
	id.Node = 7
	original := begin(t, net.New(), id, countAll(&reached))
	id.Process++
	clone := begin(t, net.New(), id)

	require.Equal(t, transport.RefusedClone, refused(t, clone, original).Reason)
	require.Zero(t, reached.Load())
}
