package transport_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/network/quiet"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

// quietHandler is the handler of a client that may go quiet.
type quietHandler struct {
	whoami
	mode *quiet.Mode
}

func (h quietHandler) QuietMode() *quiet.Mode { return h.mode }

// onQuietLink runs f once a client's connection has been quiet for a minute.
func onQuietLink(t *testing.T, link pipenet.Link, f func(*linked, *quiet.Mode)) {
	onLinkOf(t, new(quiet.Mode), link, f)
}

// onLinkOf is onQuietLink for a given mode.
func onLinkOf(t *testing.T, mode *quiet.Mode, link pipenet.Link, f func(*linked, *quiet.Mode)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for the packets that are still on the link
		start := func(name string, cfg transport.TCPConfig, h transport.Handler) *transport.TCP {
			cfg.DialTimeout = time.Minute
			cfg.HandshakeTimeout = time.Minute
			tr, err := transport.NewTCP(cfg)
			require.NoError(t, err)
			require.NoError(t, tr.Start(transport.Identity{Cluster: "test", Name: name}, h))
			t.Cleanup(func() { _ = tr.Close() })
			return tr
		}

		l := &linked{T: t}
		l.network.SetLink("c", link)
		start("m", transport.TCPConfig{Listener: l.network.Listen("m")}, whoami{})
		l.client = start("c", transport.TCPConfig{Dialer: l.network.DialFrom("c")}, quietHandler{mode: mode})
		require.NoError(t, l.callAs(mode, 0, 0))

		mode.Allow()
		time.Sleep(time.Minute)
		f(l, mode)
	})
}

// callAs makes a call as the node with that mode does.
func (l *linked) callAs(mode *quiet.Mode, request, response int) error {
	defer mode.Begin()()
	ctx, cancel := context.WithTimeout(l.Context(), time.Hour)
	defer cancel()
	return l.call(ctx, request, response)
}

// pingsIn waits for d, and returns about how many pings the client has sent and received meanwhile.
func (l *linked) pingsIn(d time.Duration) (sent, received int64) {
	const pingBytes = 10
	up, down := l.network.Traffic("c")
	time.Sleep(d)
	sent, received = l.network.Traffic("c")
	return (sent - up) / pingBytes, (received - down) / pingBytes
}

func TestAQuietConnectionPingsRarelyAndStaysOpen(t *testing.T) {
	onQuietLink(t, thinLink, func(l *linked, mode *quiet.Mode) {
		sent, received := l.pingsIn(20 * time.Minute)
		require.InDelta(l, 8, sent, 1)
		require.InDelta(l, 52, received, 5)

		mode.Doubt()
		sent, received = l.pingsIn(9 * time.Second)
		require.GreaterOrEqual(l, min(sent, received), int64(7))

		require.NoError(l, l.callAs(mode, 0, 0))
		require.Zero(l, l.client.Stats().Reconnects)
	})
}

func TestALightConnectionReportsOnlyAPingThatIsOverdue(t *testing.T) {
	overdue := make(chan string, 8)
	mode := quiet.NewLight(func(addr string) { overdue <- addr })

	onLinkOf(t, mode, thinLink, func(l *linked, _ *quiet.Mode) {
		sent, received := l.pingsIn(2 * time.Minute)
		require.InDelta(l, 6, sent, 1)
		require.InDelta(l, 63, received, 4)
		require.Empty(l, overdue)

		l.network.SetLink("c", pipenet.Link{BlackHole: true})
		time.Sleep(4 * time.Second)
		synctest.Wait()
		require.Len(l, overdue, 1)
		require.Equal(l, "m", <-overdue)
	})
}

func TestALateCallSoonClosesADeadQuietConnection(t *testing.T) {
	onQuietLink(t, thinLink, func(l *linked, mode *quiet.Mode) {
		l.network.SetLink("c", pipenet.Link{BlackHole: true})
		began := time.Now()
		require.ErrorIs(l, l.callAs(mode, 0, 0), transport.ErrInterrupted)
		require.LessOrEqual(l, time.Since(began), 6*time.Second, "PeerTimeout and a tick")
	})
}

func TestASlowQuietConnectionSurvivesWaking(t *testing.T) {
	cases := map[string]struct {
		link              pipenet.Link
		request, response int
	}{
		"long round trip": {link: pipenet.Link{Delay: 2200 * time.Millisecond}},
		"upload":          {link: thinLink, request: slowFrame},
		"download":        {link: thinLink, response: slowFrame},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			onQuietLink(t, c.link, func(l *linked, mode *quiet.Mode) {
				for pause := range 30 {
					require.NoError(l, l.callAs(mode, c.request, c.response))
					time.Sleep(time.Duration(pause) * 1100 * time.Millisecond)
				}
				require.Zero(l, l.client.Stats().Reconnects)
			})
		})
	}
}
