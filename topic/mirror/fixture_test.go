//go:build integration

package mirror

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

const (
	// readings is the topic that the tests copy.
	readings = "readings"
	// uplink is the address from which mirrors dial.
	uplink = "uplink"
)

var one = stele.TopicConfig{Partitions: 1}

// A world is a network of clusters, in virtual time.
type world struct {
	*testing.T
	network pipenet.Network
	secrets func() (stele.Secrets, error) // of the clusters that start, or nil
}

func run(t *testing.T, test func(w *world)) {
	virtual.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for the packets that are still on a link
		test(&world{T: t})
	})
}

// A site is a cluster.
type site struct {
	*feature.Fixture
	w       *world
	name    string
	addrs   []string
	disk    *simfs.FS            // of a device
	metrics *prometheus.Registry // of a device
}

// cluster starts a cluster that mirrors can dial. It replaces any other of the same name.
func (w *world) cluster(name string, nodes int, configure ...func(*stele.Config)) *site {
	s := &site{
		Fixture: feature.On(w.T, nil),
		w:       w,
		name:    name,
	}
	s.Allow(24 * time.Hour)
	for i := range nodes {
		s.addrs = append(s.addrs, fmt.Sprintf("node-%d.%s:7100", i, name))
	}

	newTransport := func(node, _ string) transport.Transport {
		addr := fmt.Sprintf("%s.%s:7100", node, name)
		tr, err := transport.NewTCP(transport.TCPConfig{
			Listener:    w.network.Listen(addr),
			Advertise:   addr,
			LoadSecrets: w.secrets,
			Dialer:      w.network.DialFrom(addr),
		})
		require.NoError(w, err)
		return tr
	}

	s.Cluster = topictest.StartOn(w.T, nodes, newTransport, func(cfg *stele.Config) {
		cfg.Cluster = name
		cfg.Tick = 0
		cfg.SegmentBytes = 0 // a read ends with its segment, so the small ones of topictest would slow down Pull
		for _, f := range configure {
			f(cfg)
		}
	})
	return s
}

// centre starts a cluster that has the topic.
func (w *world) centre(nodes int, cfg stele.TopicConfig, configure ...func(*stele.Config)) *site {
	s := w.cluster("centre", nodes, configure...)
	s.Create(readings, cfg)
	return s
}

// device starts a single node that has the topic.
func (w *world) device(cfg stele.TopicConfig) *site {
	s := w.boot(simfs.New(1))
	s.Create(readings, cfg)
	return s
}

// boot starts a single node on a disk.
func (w *world) boot(disk *simfs.FS) *site {
	metrics := prometheus.NewRegistry()
	node, err := stele.Open(w.Context(), stele.Config{
		Dir:          "data",
		FS:           disk,
		JournalBytes: 1 << 20,
		Metrics:      metrics,
	})
	require.NoError(w, err)
	w.Cleanup(node.Abort)

	s := &site{
		Fixture: feature.On(w.T, node),
		w:       w,
		disk:    disk,
		metrics: metrics,
	}
	s.Allow(24 * time.Hour)
	require.NoError(w, node.WaitReady(s.Ctx))
	return s
}

func (s *site) clientConfig() stele.ClientConfig {
	return stele.ClientConfig{
		Cluster: s.name,
		Addrs:   s.addrs,
		Dialer:  s.w.network.DialFrom(uplink),
	}
}

func (s *site) dial(configure ...func(*stele.ClientConfig)) *Remote {
	cfg := s.clientConfig()
	for _, f := range configure {
		f(&cfg)
	}
	r := Dial(cfg)
	s.Cleanup(r.Close)
	return r
}

// start runs Push or Pull until stop is called, or the test ends. stop returns the call's error.
func (s *site) start(call func(context.Context, *stele.Node, Config) error, cfg Config) (stop func() error) {
	if cfg.Topic == "" {
		cfg.Topic = readings
	}
	ctx, cancel := context.WithCancel(context.Background())
	node := s.Current()

	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = call(ctx, node, cfg)
	}()

	stop = func() error {
		cancel()
		<-done
		return err
	}
	s.Cleanup(func() { _ = stop() })
	return stop
}

func (s *site) pushTo(centre *site) (stop func() error) {
	return s.start(centre.dial().Push, Config{Name: "shop"})
}

func (s *site) put(words string) { s.Write(readings, 0, feature.Words(words)...) }

// expect waits until the topic has exactly these values, and checks that no more follow.
func (s *site) expect(want string) {
	s.Helper()
	virtual.Until(3*time.Minute, time.Second, func() bool { return s.Text(readings) == want })
	time.Sleep(2 * time.Second)
	require.Equal(s, want, s.Text(readings))
}

func (s *site) count() (n int64) {
	offsets, err := s.Current().Offsets(s.Ctx, readings)
	require.NoError(s, err)
	for _, o := range offsets {
		n += int64(o.End)
	}
	return n
}

// problem returns the node's problem with a code, or nil.
func (s *site) problem(code string) *stele.Problem {
	all, err := s.Current().Problems(s.Ctx)
	require.NoError(s, err)
	if i := slices.IndexFunc(all, func(p stele.Problem) bool { return p.Code == code }); i >= 0 {
		return &all[i]
	}
	return nil
}

// expectRefusal waits for the problem mirror_refused, whose advice or detail must have each text.
func (s *site) expectRefusal(texts ...string) {
	s.Helper()
	virtual.Until(3*time.Minute, 5*time.Second, func() bool { return s.problem("mirror_refused") != nil })
	p := s.problem("mirror_refused")
	require.NotNil(s, p)
	for _, text := range texts {
		require.Contains(s, p.Advice+p.Detail, text)
	}
}

// metric returns the value of a device's only series with a name, or -1.
func (s *site) metric(name string) float64 { return valueOf(s, s.metrics, name) }

func valueOf(t require.TestingT, metrics *prometheus.Registry, name string) float64 {
	families, err := metrics.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() == name {
			return f.Metric[0].GetGauge().GetValue() + f.Metric[0].GetCounter().GetValue()
		}
	}
	return -1
}

func header(r stele.TopicRecord, key string) string {
	for _, h := range r.Headers {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

func thin(kbitPerSecond int64) pipenet.Link {
	return pipenet.Link{
		Delay:         100 * time.Millisecond,
		BitsPerSecond: 1000 * kbitPerSecond,
		PacketBytes:   1460,
	}
}

var offline = pipenet.Link{BlackHole: true}
