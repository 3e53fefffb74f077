package service

import (
	"context"
	"flag"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/raftlog"
)

// probes is the address of a running service's API.
type probes string

// runProbed runs a service of one node until the test ends.
func runProbed(t *testing.T, setup Setup, flags ...string) probes {
	addrs := freeport.Addrs(t, 2)
	args := append([]string{"-name", "a", "-peers", "a=" + addrs[0], "-http", addrs[1], "-serve", ""}, flags...)
	cfg := stele.Config{Cluster: "shop", Dir: t.TempDir(), DiskReserve: -1}
	f := flag.NewFlagSet("", flag.ContinueOnError)
	f.SetOutput(io.Discard)

	exit := make(chan error, 1)
	go func() { exit <- Run(t.Context(), f, args, cfg, setup) }()
	t.Cleanup(func() { require.NoError(t, <-exit) })
	return probes(addrs[1])
}

// await waits until a probe responds with a status, and with a text in its body.
func (p probes) await(t *testing.T, path string, status int, text string) {
	t.Helper()
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	require.Eventually(t, func() bool {
		response, err := web.Get("http://" + string(p) + path)
		if err != nil {
			return false
		}
		defer response.Body.Close()

		body, _ := io.ReadAll(response.Body)
		return response.StatusCode == status && strings.Contains(string(body), text)
	}, 30*time.Second, 10*time.Millisecond, "%s never responds with %d and %q", path, status, text)
}

func TestADeployWaitsForSetup(t *testing.T) {
	proceed := make(chan struct{})
	p := runProbed(t, func(ctx context.Context, s *Service) error {
		select {
		case <-proceed:
		case <-ctx.Done():
		}
		return s.Node.WaitInSync(ctx) // unlike the probe, it does not wait for setup
	})
	p.await(t, "/in-sync", http.StatusServiceUnavailable, "the node has caught up, but its program does not serve: the application is starting")

	close(proceed)
	p.await(t, "/in-sync", http.StatusOK, `"in-sync"`)
}

func TestADeployGoesOnOnlyIfSetupWaitsForThatDeploy(t *testing.T) {
	tooLow := &stele.ClusterVersionError{Needs: 10, Has: 9}
	for _, c := range []struct {
		name       string
		err        error
		maxVersion string
		inSync     int
	}{
		{"the others must be upgraded", tooLow, "0", http.StatusOK},
		{"this build holds the version back", tooLow, "9", http.StatusServiceUnavailable},
		{"any other failure", io.ErrNoProgress, "0", http.StatusServiceUnavailable},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := runProbed(t, func(context.Context, *Service) error { return raftlog.Retry(c.err) }, "-max-version", c.maxVersion)
			p.await(t, "/ready", http.StatusServiceUnavailable, "service: setup")

			want := "the node has caught up"
			if c.inSync == http.StatusOK {
				want = `"in-sync"`
			}
			p.await(t, "/in-sync", c.inSync, want)
		})
	}
}

func TestALongSetupIsOnlyAWarning(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Allow(time.Hour)
		problems := func() []stele.Problem {
			all, err := f.Current().Problems(f.Ctx)
			require.NoError(f, err)
			return all
		}

		attempts := 0
		s, err := Start(f.Ctx, f.Current(), Config{Wait: true}, func(context.Context, *Service) error {
			attempts++
			if attempts == 1 {
				return raftlog.Retry(io.EOF) // as when the other nodes start a little later
			}

			time.Sleep(50 * time.Second)
			assert.Empty(f, problems())

			time.Sleep(10 * time.Minute)
			if all := problems(); assert.Len(f, all, 1) {
				assert.Equal(f, "setup_slow", all[0].Code)
				assert.False(f, all[0].Critical)
			}
			return nil
		})
		require.NoError(f, err)
		require.Empty(f, problems())
		require.NoError(f, s.Stop(f.Ctx))
	})
}
