package service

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

func TestServiceServesOnAfterTheSignal(t *testing.T) {
	var addrs [2]string
	peers, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var ports []net.Listener
	for i := range addrs {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		addrs[i], ports = "http://"+l.Addr().String(), append(ports, l)
	}
	for _, l := range ports {
		require.NoError(t, l.Close())
	}
	web := &http.Client{Transport: &http.Transport{}}
	defer web.CloseIdleConnections()
	get := func(url string) (body string, last bool) {
		response, err := web.Get(url)
		if err != nil {
			return err.Error(), false
		}
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		return string(text), response.Close
	}
	await := func(code string) {
		t.Helper()
		require.Eventually(t, func() bool {
			body, _ := get(addrs[0] + "/ready")
			return strings.Contains(body, `"code":"`+code+`"`)
		}, 30*time.Second, 10*time.Millisecond, code)
	}

	f, signals, exit := flag.NewFlagSet("", flag.ContinueOnError), make(chan os.Signal, 2), make(chan error, 1)
	f.SetOutput(io.Discard)
	args := []string{"-name", "a", "-peers", "a=" + peers.Addr().String(), "-http", ports[0].Addr().String(), "-serve", ports[1].Addr().String(), "-stop-delay", "1h"}
	go func() {
		exit <- run(t.Context(), signals, f, args, stele.Config{Cluster: "shop", Dir: t.TempDir(), DiskReserve: -1, Listener: peers}, func(_ context.Context, s *Service) error {
			s.Mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "served") })
			return nil
		})
	}()
	await("ready")
	_, last := get(addrs[1])
	require.False(t, last)

	signals <- os.Interrupt
	await("stopping")
	for range 2 {
		body, last := get(addrs[1])
		require.Equal(t, "served", body)
		require.True(t, last, "the client must connect anew, to another instance")
	}
	signals <- os.Interrupt
	require.NoError(t, <-exit, "the second signal ends only the delay")
}

// A program that was written before the service had a flag keeps its own.
func TestProgramKeepsAFlagThatTheServiceHasGained(t *testing.T) {
	f := flag.NewFlagSet("", flag.ContinueOnError)
	own := f.String("stop-delay", "", "")
	env := func(name string) (string, bool) { return "5s", name == "STELE_STOP_DELAY" }
	o, err := parse(f, []string{"-stop-delay", "mine"}, env, stele.Config{})
	require.NoError(t, err)
	require.Equal(t, "mine", *own)
	require.Equal(t, 5*time.Second, o.node.StopDelay)
}
