package service

import (
	"context"
	"flag"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestAStreamDoesNotHoldUpTheStop(t *testing.T) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, port.Close())

	stream := func(s *Service, w http.ResponseWriter, r *http.Request) {
		ctx, cancel := s.UntilStop(r.Context())
		defer cancel()

		_ = http.NewResponseController(w).Flush()
		<-ctx.Done()
		if r.Context().Err() == nil { // ordinary requests must still get their time
			_, _ = io.WriteString(w, "goodbye")
		}
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	f := flag.NewFlagSet("", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	args := []string{"-http", "127.0.0.1:0", "-serve", port.Addr().String()}
	exit := make(chan error, 1)
	go func() {
		exit <- Run(ctx, f, args, stele.Config{Dir: t.TempDir(), DiskReserve: -1}, func(_ context.Context, s *Service) error {
			s.Mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { stream(s, w, r) })
			return nil
		})
	}()

	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	var response *http.Response
	require.Eventually(t, func() bool {
		if response, err = web.Get("http://" + port.Addr().String()); err != nil {
			return false
		}
		if response.StatusCode != http.StatusOK {
			_ = response.Body.Close()
		}
		return response.StatusCode == http.StatusOK
	}, 30*time.Second, 10*time.Millisecond)
	defer response.Body.Close()

	stop()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, <-exit)
	require.NoError(t, err, "the stream was cut off at the end of -drain")
	require.Equal(t, "goodbye", string(text))
}

func TestUntilStopEndsOnlyWithItsParentOrTheService(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		s := mustStart(f, Config{}, func(*Service) {})
		open, cancel := s.UntilStop(f.Ctx)
		defer cancel()

		short, cancel := s.UntilStop(f.Within(time.Second))
		defer cancel()
		<-short.Done()
		require.NoError(f, open.Err())

		require.NoError(f, s.Stop(f.Ctx))
		<-open.Done()
		require.ErrorIs(f, open.Err(), context.Canceled)

		late, cancel := s.UntilStop(f.Ctx)
		defer cancel()
		<-late.Done()
		require.NoError(f, f.Ctx.Err())
	})
}
