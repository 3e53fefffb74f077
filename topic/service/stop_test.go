package service

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/transport"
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

// runWithPeers runs a service as one of three nodes, with the shortest drain. It returns the other
// two nodes, and a function that stops the service and returns the result of Run.
func runWithPeers(t *testing.T, setup Setup) (peers []*stele.Node, stop func() error) {
	network := transport.NewNetwork(1, nil)
	var members []stele.Peer
	for i := range 3 {
		members = append(members, stele.Peer{Name: fmt.Sprint("n", i), Addr: fmt.Sprintf("n%d:1", i)})
	}
	config := func(i int) stele.Config {
		return stele.Config{
			Name:           members[i].Name,
			InitialMembers: members,
			Transport:      network.Transport(members[i].Addr),
			Dir:            "data",
			FS:             simfs.New(uint64(i)),
			JournalBytes:   1 << 20,
			SegmentBytes:   1 << 20,
			DiskReserve:    -1,
		}
	}

	for i := 1; i < len(members); i++ {
		peer, err := stele.Open(t.Context(), config(i))
		require.NoError(t, err)
		t.Cleanup(peer.Abort)
		peers = append(peers, peer)
	}

	f := flag.NewFlagSet("", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	ctx, cancel := context.WithCancel(t.Context())
	exit := make(chan error, 1)
	args := []string{"-name", "n0", "-peers", "n0=n0:1,n1=n1:1,n2=n2:1", "-http", "127.0.0.1:0", "-serve", "", "-drain", "1ms"}
	go func() { exit <- Run(ctx, f, args, config(0), setup) }()

	return peers, func() error {
		cancel()
		return <-exit
	}
}

// Without a majority, a consumer needs six seconds to give up its commit and its group. With a
// short drain, that is longer than setup may take to return.
func TestStopAfterThePeersHaveDiedDoesNotBlameSetup(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()

	started := make(chan struct{})
	handled := make(chan struct{}, 1)
	peers, stop := runWithPeers(t, func(ctx context.Context, s *Service) error {
		if _, err := s.Node.EnsureTopic(ctx, "orders", stele.TopicConfig{Partitions: 1}); err != nil {
			return err
		}
		s.Consume(stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}}, func(context.Context, stele.ConsumerRecord) error {
			handled <- struct{}{}
			return nil
		})
		close(started)
		return nil
	})
	<-started
	feature.On(t, peers[0]).Write("orders", 0, stele.Record{})
	<-handled

	for _, peer := range peers {
		peer.Abort()
	}
	require.NoError(t, stop())
}

func TestStopGivesUpOnASetupThatIgnoresItsContext(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()

	started := make(chan struct{})
	_, stop := runWithPeers(t, func(context.Context, *Service) error {
		close(started)
		<-t.Context().Done()
		return nil
	})
	<-started
	require.ErrorContains(t, stop(), "setup ignores the end of its context")
}

// Run listens on a real port, so this test cannot use virtual time.
func TestALostLeaseEndsTheDrainOfRun(t *testing.T) {
	longtest.SkipSlow(t)
	locks := feature.Start(t, 1)
	leases, err := lease.Open(locks.Ctx, locks.Current(), "locks", lease.Config{})
	require.NoError(t, err)
	held, err := leases.Acquire(locks.Ctx, "a", lease.Options{TTL: 2 * time.Second})
	require.NoError(t, err)

	started := make(chan *stele.Node, 1)
	began := make(chan struct{}, 1)
	ended := make(chan error, 1)
	setup := func(ctx context.Context, s *Service) error {
		if _, err := s.Node.EnsureTopic(ctx, "orders", stele.TopicConfig{Partitions: 1}); err != nil {
			return err
		}
		s.Consume(stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}}, func(ctx context.Context, _ stele.ConsumerRecord) error {
			began <- struct{}{}
			<-ctx.Done()
			ended <- context.Cause(ctx)
			return ctx.Err()
		})
		started <- s.Node
		return nil
	}

	f := flag.NewFlagSet("", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	args := []string{"-http", "127.0.0.1:0", "-serve", "", "-drain", "10s", "-stop-delay", "1h"}
	cfg := stele.Config{Dir: t.TempDir(), DiskReserve: -1, Tick: 10 * time.Millisecond}
	exit := make(chan error, 1)
	go func() { exit <- Run(held.Context(), f, args, cfg, setup) }()

	select {
	case node := <-started:
		feature.On(t, node).Write("orders", 0, stele.Record{})
	case err := <-exit:
		t.Fatal(err)
	}
	<-began

	locks.OK(leases.Break(locks.Ctx, "a", lease.BreakOptions{}))
	select {
	case err := <-exit:
		require.NoError(t, err)
	case <-locks.Ctx.Done():
		t.Fatal("the workers go on during -stop-delay")
	}
	require.ErrorIs(t, <-ended, lease.ErrLost, "a drain that runs out has another cause")
}
