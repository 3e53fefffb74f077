//go:build integration

package daemon

import (
	"context"
	"flag"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// startAlone starts a single node with the topic "t", whose stop is delayed until a signal.
func startAlone(t *testing.T) *Daemon {
	flags := &Flags{Peers: LocalPeers}
	set := flag.NewFlagSet("", flag.ContinueOnError)
	finish := flags.Define(set)
	require.NoError(t, set.Parse([]string{"-name", "a", "-stop-delay", "1h"}))
	require.NoError(t, finish())
	flags.Config = stele.Config{Name: "a", Dir: t.TempDir(), DiskReserve: -1, JournalBytes: 64 << 10}
	flags.HTTP = "127.0.0.1:0"
	flags.Admin.Insecure = true

	d, err := Start(t.Context(), flags, io.Discard, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Stop(nil)) })
	_, err = d.Node.CreateTopic(t.Context(), "t", stele.TopicConfig{})
	require.NoError(t, err)
	return d
}

// A watchedConn reports when its client has closed it.
type watchedConn struct {
	net.Conn
	closed context.CancelFunc
}

func (c watchedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

func TestKeptAliveConnectionsLeaveANodeBeforeItRefusesWrites(t *testing.T) {
	d := startAlone(t)
	connect := func() (write func(), open context.Context) {
		open, closed := context.WithCancel(t.Context())
		client := &http.Client{Transport: &http.Transport{
			DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, addr)
				return watchedConn{conn, closed}, err
			},
		}}
		return func() {
			response, err := client.Post("http://"+d.HTTP.String()+"/topics/t/records", "text/plain", strings.NewReader("a\n"))
			require.NoError(t, err)
			defer response.Body.Close()
			text, _ := io.ReadAll(response.Body)
			require.Equal(t, http.StatusOK, response.StatusCode, string(text))
			require.Equal(t, d.unready.Load() == stopping, response.Close)
		}, open
	}
	await := func(what string, holds func() bool) {
		require.Eventually(t, holds, time.Minute, time.Millisecond, what)
	}

	writeBusy, busy := connect()
	writeIdle, idle := connect()
	writeBusy()
	writeIdle()

	signals := make(chan os.Signal)
	go d.delayStop(t.Context(), signals)
	await("the delay begins", func() bool { return d.unready.Load() == stopping })
	writeBusy()
	await("the busy connection ends after a response", func() bool { return busy.Err() != nil })

	signals <- os.Interrupt
	await("the idle connection ends with the delay", func() bool { return idle.Err() != nil })
}
