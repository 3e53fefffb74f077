package transport_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

const (
	// bulkRoundTrip and bulkRate describe the link of a bulkSite. The rate is in bytes per second.
	bulkRoundTrip = 20 * time.Millisecond
	bulkRate      = 500_000
)

// A bulkSite is a member and a client on a thin link.
type bulkSite struct {
	*testing.T
	client, member *transport.TCP
	// dialError makes the client's dials fail, after a second.
	dialError atomic.Pointer[error]
	// dialDelay is the nanoseconds that the client's dials hang before they go on.
	dialDelay atomic.Int64
}

func newBulkSite(t *testing.T) *bulkSite {
	network := new(pipenet.Network)
	network.SetLink("c", pipenet.Link{Delay: bulkRoundTrip / 2, BitsPerSecond: 8 * bulkRate})
	s := &bulkSite{T: t}

	start := func(name string, cfg transport.TCPConfig) *transport.TCP {
		tr, err := transport.NewTCP(cfg)
		require.NoError(t, err)
		require.NoError(t, tr.Start(transport.Identity{Cluster: "test", Name: name}, whoami{}))
		t.Cleanup(func() { _ = tr.Close() })
		return tr
	}
	dial := func(ctx context.Context, kind, addr string) (net.Conn, error) {
		if err := s.dialError.Load(); err != nil {
			time.Sleep(time.Second)
			return nil, *err
		}
		if err := clock.Sleep(ctx, time.Duration(s.dialDelay.Load()), nil); err != nil {
			return nil, err
		}
		return network.DialFrom("c")(ctx, kind, addr)
	}

	s.member = start("m", transport.TCPConfig{Listener: network.Listen("m")})
	s.client = start("c", transport.TCPConfig{Dialer: dial, IdleTimeout: 10 * time.Second})
	s.call(t.Context(), "1")
	return s
}

// call requests a response of the given size, and returns how long it took.
func (s *bulkSite) call(ctx context.Context, bytes string) time.Duration {
	began := time.Now()
	_, err := s.client.Call(ctx, "m", bytes, nil)
	assert.NoError(s, err)
	return time.Since(began)
}

func asBulk(ctx context.Context) context.Context { return netaddr.WithBulk(ctx, new(netaddr.Bulk)) }

func TestBulkResponsesDelayNoOtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBulkSite(t)
		var reads sync.WaitGroup
		defer reads.Wait()
		for range 20 {
			reads.Go(func() { s.call(asBulk(t.Context()), "100000") })
		}

		// They take 4 s.
		for range 10 {
			time.Sleep(100 * time.Millisecond)
			require.Less(t, s.call(t.Context(), "1"), 200*time.Millisecond)
		}
	})
}

func TestTheSecondConnectionDelaysNoSmallReadAndClosesWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBulkSite(t)
		small := netaddr.WithBulk(t.Context(), &netaddr.Bulk{UsuallySmall: true})
		for opened := range 2 {
			require.EqualValues(t, 1+opened, s.member.Stats().Accepted)
			require.Less(t, s.call(small, "1"), bulkRoundTrip*3/2)

			for range 15 {
				time.Sleep(time.Second)
				s.call(t.Context(), "1")
			}
		}
		require.EqualValues(t, 3, s.member.Stats().Accepted)
	})
}

func TestBulkCallsUseTheFirstConnectionWhileASecondIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBulkSite(t)
		bulk := asBulk(t.Context())
		s.dialError.Store(new(errors.New("refused")))

		require.Less(t, s.call(bulk, "1"), time.Second+2*bulkRoundTrip, "it waits for the dial, and still succeeds")
		for range 20 {
			require.Less(t, s.call(bulk, "1"), bulkRoundTrip*3/2, "no call waits for a further dial")
			time.Sleep(300 * time.Millisecond)
		}

		s.dialError.Store(nil)
		for range 10 {
			s.call(bulk, "1")
			time.Sleep(300 * time.Millisecond)
		}
		require.EqualValues(t, 2, s.member.Stats().Accepted)

		var read sync.WaitGroup
		defer read.Wait()
		read.Go(func() { s.call(bulk, "1000000") })
		time.Sleep(100 * time.Millisecond)
		require.Less(t, s.call(t.Context(), "1"), 200*time.Millisecond, "the second connection is used again")
	})
}

// A name server that is down, a firewall or a full proxy can hold up new connections while the old ones work.
func TestBulkCallsMeetTheirDeadlinesWhileDialsHang(t *testing.T) {
	for _, hang := range []time.Duration{2 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			s := newBulkSite(t)
			s.dialDelay.Store(int64(hang))

			var took time.Duration
			for range 20 {
				ctx, cancel := context.WithTimeout(asBulk(t.Context()), time.Second)
				took = s.call(ctx, "1")
				cancel()
			}
			require.Less(t, took, bulkRoundTrip*3/2, "no call waits once the first dial has ended")
			require.EqualValues(t, 21, s.member.Stats().CallsServed, "each call is executed once")
		})
	}
}

func TestABulkCallWithTimeToSpareWaitsForASlowDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBulkSite(t)
		s.dialDelay.Store(int64(time.Second))

		var read sync.WaitGroup
		defer read.Wait()
		read.Go(func() { s.call(asBulk(t.Context()), "1000000") })
		for range 20 {
			time.Sleep(100 * time.Millisecond)
			require.Less(t, s.call(t.Context(), "1"), 200*time.Millisecond)
		}
	})
}

func TestABulkCallToADeadPeerWaitsForOneDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBulkSite(t)
		s.dialError.Store(new(errors.New("no route")))
		require.NoError(t, s.member.Close())
		time.Sleep(time.Second)

		began := time.Now()
		_, err := s.client.Call(asBulk(t.Context()), "m", "1", nil)
		require.ErrorIs(t, err, transport.ErrUnreachable)
		require.Equal(t, time.Second, time.Since(began))
	})
}

func TestTheSecondConnectionOfAClientTakesNoOtherClientsPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := limitedSite(t, transport.UserLimits{Connections: 2})
		read := func(name string) *transport.TCP {
			tr := s.client(name, proving("mail"))
			require.Equal(t, "mail", s.userOf(tr))
			_, err := tr.Call(asBulk(t.Context()), "m:1", "1", nil)
			require.NoError(t, err)
			synctest.Wait()
			return tr
		}

		a := read("a")
		read("b")
		require.EqualValues(t, 4, s.member.Stats().Accepted)
		require.Equal(t, "refused", s.userOf(s.client("c", proving("mail"))))

		require.NoError(t, a.Close())
		pass(time.Second)
		read("d")
		require.Equal(t, "refused", s.userOf(s.client("e", proving("mail"))))
	})
}
