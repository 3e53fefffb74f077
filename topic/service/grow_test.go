package service

import (
	"context"
	"flag"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// launch runs a service of the cluster "shop" in the working directory, with its HTTP servers on free ports.
// It returns once the service has run its setup or failed.
func launch(t *testing.T, line string) (_ *stele.Node, stop func() error) {
	f := flag.NewFlagSet("", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	args := append(strings.Fields(line), "-http", "127.0.0.1:0", "-serve", "")
	cfg := stele.Config{Cluster: "shop", DiskReserve: -1, JournalBytes: 1 << 20, Tick: 20 * time.Millisecond}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	started := make(chan *stele.Node, 1)
	exit := make(chan error, 1)
	go func() {
		defer close(started)
		exit <- Run(ctx, f, args, cfg, func(_ context.Context, s *Service) error {
			started <- s.Node
			return nil
		})
	}()

	stop = sync.OnceValue(func() error {
		cancel()
		return <-exit
	})
	t.Cleanup(func() { _ = stop() })
	return <-started, stop
}

// mustLaunch is launch for a service that must start.
func mustLaunch(t *testing.T, line string) (_ *feature.Fixture, stop func() error) {
	node, stop := launch(t, line)
	if node == nil {
		require.FailNow(t, "the service has not started", "%s: %v", line, stop())
	}
	return feature.On(t, node), stop
}

// leaveData runs a service until it has written the record "first" to the topic "t".
func leaveData(t *testing.T, line string) {
	f, stop := mustLaunch(t, line)
	f.Create("t", stele.TopicConfig{Partitions: 1})
	f.Write("t", 0, feature.Words("first")...)
	require.NoError(t, stop())
}

func TestAServiceWithoutFlagsOpensNoPortForMembers(t *testing.T) {
	o, err := parseOptions(stele.Config{}, "")
	require.NoError(t, err)
	require.NotNil(t, o.node.Config.Transport, "it would listen on TCP")

	longtest.SkipSlow(t)
	t.Chdir(t.TempDir())

	// Release 0.13.0 stored the address of its port.
	leaveData(t, "-name a -dir shop-data/alone -peers a="+freeport.Addr(t))
	f, stop := mustLaunch(t, "-user-connections 10")
	require.Equal(t, portlessAddr, f.Current().Addr())
	f.Write("t", 0, feature.Words("second")...)
	require.NoError(t, stop())

	// This is the way back to a port, for clients.
	addr := freeport.Addr(t)
	mustLaunch(t, "-name a -dir shop-data/alone -peers a="+addr)
	client, err := stele.Connect(t.Context(), stele.ClientConfig{Cluster: "shop", Addrs: []string{addr}})
	require.NoError(t, err)
	defer client.Abort()
	require.Equal(t, "first second", feature.On(t, client).Text("t"))
}

func TestAServiceThatIsAloneKeepsAPortThatItAsksFor(t *testing.T) {
	dir := usedDir(t, t.TempDir())
	for name, cfg := range map[string]stele.Config{
		"Listen":    {Listen: "127.0.0.1:7250"},
		"Advertise": {Advertise: aloneAddr},
		"Listener":  {Listener: new(net.TCPListener)},
		"Secret":    {Secret: []byte("secret-0123456789")},
		"TLS":       {TLS: new(stele.TLS)},
	} {
		cfg.Dir = dir
		o, err := parseOptions(cfg, "")
		require.NoError(t, err, name)
		require.Nil(t, o.node.Config.Transport, name)
		require.Equal(t, []stele.Peer{{Name: "a", Addr: aloneAddr}}, o.node.Config.InitialMembers, name)
	}
}

// usedDir makes dir look like a data directory.
func usedDir(t *testing.T, dir string) string {
	require.NoError(t, os.MkdirAll(dir, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "IDENTITY"), nil, 0o600))
	return dir
}

func TestAServiceThatRanAloneDoesNotLeaveItsDataBehind(t *testing.T) {
	t.Chdir(t.TempDir())
	shop := stele.Config{Cluster: "shop"}
	const peers = "-peers a=127.0.0.1:1@127.0.0.1:2,b=127.0.0.1:3@127.0.0.1:4"
	const join = "-join 127.0.0.1:1 -advertise 127.0.0.1:3"
	forgetful := []string{"-name a", "-name a " + peers, "-name b " + peers, "-name a " + join}

	for _, line := range forgetful {
		require.NoError(t, parseLine(shop, line), "it has never run alone")
	}

	usedDir(t, "shop-data/alone")
	for _, line := range forgetful {
		err := parseLine(shop, line)
		require.ErrorAs(t, err, new(*cmdline.UsageError), line)
		require.ErrorContains(t, err, "-name a -dir shop-data/alone", line)

		_, advice, _ := strings.Cut(err.Error(), "on purpose, give ")
		require.NoError(t, parseLine(shop, line+" "+advice), line)
	}

	require.NoError(t, parseLine(shop, ""), "it goes on alone")
	require.NoError(t, parseLine(shop, "-name b "+join), "a new node on the same machine")

	usedDir(t, "shop-data/a")
	require.NoError(t, parseLine(shop, "-name a "+peers), "a member that has run keeps starting")
}

// These are the steps of "Growing a single node" in docs/service.md.
func TestAServiceThatRanAloneGrowsWithItsData(t *testing.T) {
	longtest.Skip(t) // it needs sockets, and so waits for the promotions in real time
	t.Chdir(t.TempDir())
	leaveData(t, "")

	require.NoError(t, os.WriteFile("secret", []byte("secret-0123456789"), 0o600))
	addrs := freeport.Addrs(t, 3)
	shared := " -secret-file secret -join " + strings.Join(addrs, ",")
	_, stopFirst := mustLaunch(t, "-name a -dir shop-data/alone -advertise "+addrs[0]+shared)
	b, _ := mustLaunch(t, "-name b -advertise "+addrs[1]+shared)
	c, _ := mustLaunch(t, "-name c -advertise "+addrs[2]+shared)
	require.NoError(t, b.Current().WaitInSync(b.Ctx))
	require.NoError(t, c.Current().WaitInSync(c.Ctx))

	require.NoError(t, stopFirst())
	b.Write("t", 0, feature.Words("second")...)
	require.Equal(t, "first second", c.Text("t"))

	// Without its flags, the first node would have no way to the others.
	node, stop := launch(t, "")
	require.Nil(t, node)
	err := stop()
	require.ErrorAs(t, err, new(*cmdline.UsageError))
	require.ErrorContains(t, err, "has other members")

	a, _ := mustLaunch(t, "-name a -dir shop-data/alone -advertise "+addrs[0]+shared)
	a.Write("t", 0, feature.Words("third")...)
	require.Equal(t, "first second third", a.Text("t"))
}
