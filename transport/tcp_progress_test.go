package transport_test

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

// slowFrame takes 20 s on thinLink, which is longer than PeerTimeout and DefaultCallTimeout.
const slowFrame = 640_000

var thinLink = pipenet.Link{Delay: 100 * time.Millisecond, BitsPerSecond: 256_000, PacketBytes: 1460}

// A linked is a client that reaches the member "m" over a link.
type linked struct {
	*testing.T
	client  *transport.TCP
	network pipenet.Network
}

// onLink runs f without a credential, with TLS and with a secret.
func onLink(t *testing.T, link pipenet.Link, f func(*linked)) {
	public, key, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	der, err := x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), public, key)
	require.NoError(t, err)
	secure := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, InsecureSkipVerify: true}

	for _, credential := range []transport.TCPConfig{{}, {ServerTLS: secure, ClientTLS: secure}, {Secret: joinSecret}} {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // for the packets that are still on the link
			start := func(name string, cfg transport.TCPConfig) *transport.TCP {
				tr, err := transport.NewTCP(cfg)
				require.NoError(t, err)
				require.NoError(t, tr.Start(transport.Identity{Cluster: "test", Name: name}, whoami{}))
				t.Cleanup(func() { _ = tr.Close() })
				return tr
			}

			l := &linked{T: t}
			l.network.SetLink("c", link)
			start("m", transport.TCPConfig{Listener: l.network.Listen("m"), ServerTLS: credential.ServerTLS, Secret: credential.Secret})
			l.client = start("c", transport.TCPConfig{Dialer: l.network.DialFrom("c"), ClientTLS: credential.ClientTLS, Secret: credential.Secret})
			require.NoError(t, l.call(t.Context(), 0, 0))
			f(l)
		})
	}
}

// call makes a call whose request and response have the given sizes.
func (l *linked) call(ctx context.Context, request, response int) error {
	_, err := l.client.Call(ctx, "m", fmt.Sprint(response), make([]byte, request))
	return err
}

// patient returns a context like that of a node's calls, which ends after two seconds without progress.
func (l *linked) patient() context.Context {
	ctx, cancel := netaddr.CancelStalled(l.Context(), 2*time.Second)
	l.Cleanup(cancel)
	return netaddr.AllowCall(ctx, 2*time.Second)
}

func TestASlowFrameOutlastsTimeouts(t *testing.T) {
	onLink(t, thinLink, func(l *linked) {
		require.NoError(l, l.call(l.patient(), slowFrame, 0))
		require.NoError(l, l.call(l.patient(), 0, slowFrame))
		require.Zero(l, l.client.Stats().Reconnects)
	})
}

func TestASlowFrameOutlastsNoDeadline(t *testing.T) {
	onLink(t, thinLink, func(l *linked) {
		ctx, cancel := context.WithTimeout(l.Context(), 3*time.Second)
		defer cancel()
		began := time.Now()
		require.ErrorIs(l, l.call(netaddr.AllowCall(ctx, time.Minute), slowFrame, 0), context.DeadlineExceeded)
		require.Equal(l, 3*time.Second, time.Since(began))

		began = time.Now()
		require.ErrorIs(l, l.call(l.Context(), 0, 0), context.DeadlineExceeded)
		require.Equal(l, transport.DefaultCallTimeout, time.Since(began))
	})
}

func TestACallBehindASlowFrameMakesProgressButIsNotLarge(t *testing.T) {
	onLink(t, thinLink, func(l *linked) {
		var upload sync.WaitGroup
		defer upload.Wait()
		upload.Go(func() { assert.NoError(l, l.call(l.patient(), slowFrame, 0)) })
		time.Sleep(time.Second)

		read, cancel := netaddr.CancelStalledRead(l.Context(), 2*time.Second)
		defer cancel()
		require.ErrorIs(l, l.call(read, 0, 0), context.Canceled)

		require.NoError(l, l.call(netaddr.OnProgress(l.patient(), func(p netaddr.Progress) {
			assert.InDelta(l, 32_000, p.BytesPerSecond, 3_000)
		}), 0, 0))
	})
}

func TestAHungCallTimesOutOnALinkThatStaysFull(t *testing.T) {
	onLink(t, thinLink, func(l *linked) {
		var load sync.WaitGroup
		defer load.Wait()
		loading, stop := context.WithTimeout(l.Context(), time.Minute)
		defer stop()
		load.Go(func() {
			for loading.Err() == nil {
				_ = l.call(loading, 0, 64_000) // 2 s each
			}
		})

		// The second response that follows shows that the call does not wait for the link.
		began := time.Now()
		_, err := l.client.Call(l.patient(), "m", "wait", nil)
		require.ErrorIs(l, err, transport.ErrInterrupted)
		require.Less(l, time.Since(began), 7*time.Second)
	})
}

func TestAConnectionThatStopsInASlowFrameIsClosed(t *testing.T) {
	for _, path := range [][2]string{{"c", "m"}, {"m", "c"}} {
		onLink(t, thinLink, func(l *linked) {
			time.AfterFunc(time.Second, func() { l.network.SetPath(path[0], path[1], pipenet.Link{BlackHole: true}) })
			ctx, cancel := context.WithTimeout(l.Context(), time.Hour)
			defer cancel()

			began := time.Now()
			require.ErrorIs(l, l.call(ctx, slowFrame, 0), transport.ErrInterrupted)
			require.Less(l, time.Since(began), 9*time.Second, "PeerTimeout at each end")
		})
	}
}

func TestAFastLinkCarriesNoReceipts(t *testing.T) {
	onLink(t, pipenet.Link{Delay: 100 * time.Millisecond, BitsPerSecond: 1e9}, func(l *linked) {
		// An upload's receipts reach the caller as progress, and so does each receipt that it sends itself.
		var reports atomic.Int64
		ctx := netaddr.OnProgress(l.Context(), func(netaddr.Progress) { reports.Add(1) })
		for range 5 {
			require.NoError(l, l.call(ctx, 1<<20, 1<<20))
			time.Sleep(time.Second)
		}
		require.Zero(l, reports.Load())
	})
}

// A TLS record yields nothing until it is complete, which takes 8 s on this link.
func TestASlowFrameOutlastsTimeoutsWithinOneTLSRecord(t *testing.T) {
	crawling := pipenet.Link{Delay: 100 * time.Millisecond, BitsPerSecond: 16_000, PacketBytes: 1460}
	onLink(t, crawling, func(l *linked) {
		for range 2 { // the first records of a session are small
			require.NoError(l, l.call(l.patient(), 100_000, 0))
			require.NoError(l, l.call(l.patient(), 0, 100_000))
		}
		require.Zero(l, l.client.Stats().Reconnects)
	})
}
