//go:build integration

package longwork

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

const (
	segmentBytes = 32 << 10
	// patience bounds each call that is not the long work itself.
	patience = 2 * time.Minute
)

var logs = flag.Bool("logs", false, "print the logs of the members")

// A setup describes the cluster that an operation needs.
type setup struct {
	length    time.Duration // about how long the undisturbed operation takes
	members   int           // the default is 3
	links     bool          // the nodes use Stele's transport on simulated links, which costs more CPU time
	configure func(*stele.Config)

	partitions  uint32 // of the orders; the default is 1
	bytes       int    // of each of those partitions, when the work begins
	tenantBytes int    // of each tenant that exists by then

	written  float64       // the steady writes within one length, as a share of the orders; the default is a third
	holds    bool          // the work keeps records from Retention.Age, so that is the retention of the steady writes
	downtime time.Duration // of each restart
}

// A cluster is the members of a test, and a client that makes its calls.
type cluster struct {
	setup
	*topictest.Cluster
	t       *testing.T
	ctx     context.Context // ends with the test
	running sync.WaitGroup

	app      *stele.Node
	producer *stele.Producer
	ledger   ledger
	tenants  []string // oldest first

	network pipenet.Network
	disks   sync.Map         // of *disk, by the member's name
	onStart func(member int) // starts the program on a member; may be nil
}

func start(t *testing.T, s setup) *cluster {
	s.members = cmp.Or(s.members, 3)
	s.partitions = cmp.Or(s.partitions, 1)
	s.written = cmp.Or(s.written, 1.0/3)

	c := &cluster{
		setup:  s,
		t:      t,
		ctx:    t.Context(),
		ledger: ledger{},
	}

	// Goroutines that wait for a slow disk or link must end before virtual time does.
	t.Cleanup(func() { time.Sleep(time.Minute) })
	t.Cleanup(c.running.Wait)

	if s.links {
		c.Cluster = topictest.StartOn(t, s.members, c.newTransport, c.configureMember)
	} else {
		c.Cluster = topictest.Start(t, s.members, c.configureMember)
	}

	c.app = c.Connect()
	c.producer = must(c.app.NewProducer(stele.ProducerConfig{}))(c)

	c.create(orders, stele.TopicConfig{Partitions: s.partitions})
	for partition := range s.partitions {
		c.fill(orders, partition, s.bytes)
	}
	for n := range livingTenants {
		c.addTenant(n, s.tenantBytes)
	}
	return c
}

func (c *cluster) configureMember(cfg *stele.Config) {
	// Virtual time costs CPU time for each tick.
	cfg.Tick = 250 * time.Millisecond
	cfg.SegmentBytes = segmentBytes
	cfg.NoRebalance = true
	cfg.NoLeaderRebalance = true
	if *logs {
		cfg.Logger = zaptest.NewLogger(c.t, zaptest.Level(zap.InfoLevel))
	}

	d := &disk{fs: cfg.FS.(*simfs.FS)}
	d.fs.SetHook(d.operate)
	c.disks.Store(cfg.Name, d)

	if c.configure != nil {
		c.configure(cfg)
	}
}

func (c *cluster) newTransport(name, _ string) transport.Transport {
	return must(transport.NewTCP(transport.TCPConfig{
		Listener: c.network.Listen(name),
		Dialer:   c.network.DialFrom(name),
	}))(c)
}

// must returns a function that fails the test on an error, and otherwise returns the value.
func must[T any](value T, err error) func(*cluster) T {
	return func(c *cluster) T {
		c.t.Helper()
		require.NoError(c.t, err)
		return value
	}
}

// call returns the context of a short call.
func (c *cluster) call() context.Context {
	ctx, cancel := context.WithTimeout(c.ctx, patience)
	c.t.Cleanup(cancel)
	return ctx
}

// until returns when a condition holds or ctx has ended.
func (c *cluster) until(ctx context.Context, holds func() bool) error {
	for !holds() {
		if err := sleep(ctx, c.length/50); err != nil {
			return err
		}
	}
	return nil
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func nameOf(member int) string { return fmt.Sprint("node-", member) }

func (c *cluster) create(topic string, cfg stele.TopicConfig) {
	c.t.Helper()
	must(c.app.CreateTopic(c.call(), topic, cfg))(c)
}

// onEachMember runs a part of the program on every member, now and after each restart.
func (c *cluster) onEachMember(start func(member int)) {
	c.onStart = start
	for member := range c.members {
		start(member)
	}
}

// problems returns the codes that an operator would see.
func (c *cluster) problems() (codes []string) {
	for _, p := range must(c.Node(0).Problems(c.call()))(c) {
		codes = append(codes, p.Code)
	}
	return slices.Compact(slices.Sorted(slices.Values(codes)))
}

// A disk can make the reads of partition logs slow. Reads do not wait for each other.
type disk struct {
	fs       *simfs.FS
	readRate atomic.Int64 // bytes per second; 0 is instant
}

func (d *disk) operate(op simfs.Op) error {
	rate := d.readRate.Load()
	if rate > 0 && op.Kind == simfs.OpRead && strings.Contains(op.Path, "/topics/") && strings.HasSuffix(op.Path, ".seg") {
		time.Sleep(time.Duration(min(op.Length, segmentBytes)) * time.Second / time.Duration(rate))
	}
	return nil
}

// disk returns the disk of a member's latest process.
func (c *cluster) disk(member int) *disk {
	d, _ := c.disks.Load(nameOf(member))
	return d.(*disk)
}

// slowReads sets the read rate of all disks, in bytes per second. 0 makes them instant again.
func (c *cluster) slowReads(rate int64) {
	for member := range c.members {
		c.disk(member).readRate.Store(rate)
	}
}

// files returns the sorted paths of the files in the data directory that contain a text.
func (d *disk) files(text string) (paths []string) {
	var walk func(path string)
	walk = func(path string) {
		names, err := d.fs.List(path)
		if err != nil && strings.Contains(path, text) {
			paths = append(paths, path)
		}
		for _, name := range names {
			walk(d.fs.PathJoin(path, name))
		}
	}

	walk(testcluster.Dir)
	slices.Sort(paths)
	return paths
}

// read returns the contents of a file.
func (d *disk) read(path string) ([]byte, error) {
	f, err := d.fs.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(f)
}

// byteAt returns one byte of a file, which is quick even on a slow disk.
func (d *disk) byteAt(path string, offset int64) (byte, error) {
	f, err := d.fs.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()

	var b [1]byte
	_, err = f.ReadAt(b[:], offset)
	return b[0], err
}
