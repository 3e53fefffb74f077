//go:build integration

package e2e

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A cluster forms, grows and serves at the limits of Config's ranges, so the underlying packages
// must accept them too. GiB-sized files are omitted because the file system is in memory.
func TestAClusterWorksAtTheEndsOfItsRanges(t *testing.T) {
	longtest.SkipSlow(t)
	for name, config := range map[string]func(*stele.Config){
		"lowest": func(c *stele.Config) {
			c.CallTimeout, c.DiskStallTimeout, c.ContactTimeout = 100*time.Millisecond, 100*time.Millisecond, time.Second
			c.JournalBytes, c.SegmentBytes, c.UncommittedBytes, c.DiskReserve = 16<<10, 4<<10, 64<<10, 1<<20
			c.MemoryBytes = 128 << 20
			c.CopyRate = 1 << 10
			c.VerifyInterval, c.VerifyBytesPerSecond = time.Minute, 64<<10
			c.DeleteGrace, c.StartupSweepWait, c.SweepInterval, c.MetadataCheckInterval = time.Second, time.Second, time.Second, time.Second
		},
		"highest": func(c *stele.Config) {
			c.CallTimeout, c.DiskStallTimeout, c.ContactTimeout = 10*time.Minute, time.Hour, 24*time.Hour
			c.UncommittedBytes, c.MemoryBytes = 1<<30, 1<<40
			c.CopyRate = 64 << 30
			c.VerifyInterval, c.VerifyBytesPerSecond = 10_000*time.Hour, 64<<30
			c.DeleteGrace, c.StartupSweepWait, c.SweepInterval, c.MetadataCheckInterval = 87_600*time.Hour, 10*time.Minute, 24*time.Hour, 24*time.Hour
		},
		"fewest ticks": func(c *stele.Config) { c.ElectionTicks, c.HeartbeatTicks = 3, 1 },
		"most and shortest ticks": func(c *stele.Config) {
			c.Tick, c.ElectionTicks, c.HeartbeatTicks, c.ContactTimeout = 5*time.Millisecond, 1000, 500, 10*time.Second
		},
		"longest ticks": func(c *stele.Config) { c.Tick, c.ContactTimeout = 10*time.Second, 200*time.Second },
	} {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Seed: 181, Config: config}, func(c *testcluster.Cluster) {
				t := c.T
				fourth := c.Add()
				for i := range c.Size() {
					c.Start(i)
				}
				require.True(t, virtual.Until(time.Hour, time.Second, func() bool {
					r := c.Node(0).Readiness()
					require.NotEqual(t, stele.Failed, r.Code, "%v", r)
					return r.Ready() && c.Node(fourth).Readiness().Ready() && seat(c, 0, fourth) == stele.SeatVoter
				}), "the fourth votes")
				created(c, "orders")
				value := produceTo(c, fourth, "orders", 0, 1)
				require.Equal(t, []string{value}, readAll(c, 0, "orders", 0))
			})
		})
	}
}

func TestListenerSurvivesARefusedOpen(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer listener.Close()
	state := func() error { return listener.SetDeadline(time.Time{}) }
	cfg := stele.Config{Dir: t.TempDir(), JournalBytes: 1 << 20, DiskReserve: -1}
	holder, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	defer holder.Abort()
	cfg.Listener = listener

	invalid := cfg
	invalid.Tick = -1
	_, err = stele.Open(t.Context(), invalid)
	require.ErrorAs(t, err, new(*stele.ConfigError))
	require.NoError(t, state())

	_, err = stele.Open(t.Context(), cfg)
	require.ErrorIs(t, err, stele.ErrLocked)
	require.NoError(t, state())

	cfg.Dir = t.TempDir()
	node, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	require.NoError(t, node.Close(t.Context()))
	require.ErrorIs(t, state(), net.ErrClosed)
}
