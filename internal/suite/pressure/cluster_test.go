//go:build integration

package pressure

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

const (
	// orders is the topic that all tests write to.
	orders = "orders"
	// linkDelay gives a round trip of 1 ms.
	linkDelay = 250 * time.Microsecond
	// smallestMemory is the lowest Config.MemoryBytes.
	smallestMemory = 128 << 20
)

// The callers are the nodes that write. A node's name is also its address.
const (
	member = "node-0"
	client = "client-0"
)

// A cluster has three members, whose disks and links a test can slow down.
type cluster struct {
	*feature.Fixture
	network   pipenet.Network
	caller    string
	diskRate  atomic.Int64 // of each member, in bytes per second; 0 is unlimited
	syncTime  atomic.Int64 // the nanoseconds that each sync of a journal or spool takes on top of diskRate
	lazyDisks atomic.Bool  // see disk

	// syncDelay, if set, returns a further time for each such sync of a member.
	syncDelay atomic.Pointer[func(member string) time.Duration]
}

func start(t *testing.T, caller string, partitions uint32, memory int64) *cluster {
	return startWith(t, caller, partitions, memory, false)
}

// startWith is like start, and sets NoShedding on the caller.
func startWith(t *testing.T, caller string, partitions uint32, memory int64, noShedding bool) *cluster {
	c := &cluster{
		Fixture: feature.On(t, nil),
		caller:  caller,
	}
	c.Cluster = topictest.StartOn(t, 3, c.newTransport, func(cfg *stele.Config) {
		cfg.Tick = 0
		cfg.JournalBytes = 0
		cfg.SegmentBytes = 0
		cfg.MemoryBytes = memory
		cfg.NoShedding = noShedding && caller == member
		cfg.Logger = zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))
	}, c.slowDisk())

	c.Create(orders, stele.TopicConfig{Partitions: partitions})
	if caller == client {
		c.Use(c.Connect(func(cfg *stele.ClientConfig) { cfg.NoShedding = noShedding }))
	}
	return c
}

func (c *cluster) newTransport(name, _ string) transport.Transport {
	c.network.SetLink(name, pipenet.Link{Delay: linkDelay})
	tr, err := transport.NewTCP(transport.TCPConfig{
		Listener: c.network.Listen(name),
		Dialer:   c.network.DialFrom(name),
	})
	require.NoError(c, err)
	return tr
}

// limitLink sets the rate of the caller's link.
func (c *cluster) limitLink(bitsPerSecond int64) {
	c.network.SetLink(c.caller, pipenet.Link{
		Delay:         linkDelay,
		BitsPerSecond: bitsPerSecond,
	})
}

func (c *cluster) slowDisk() func(*stele.Config) {
	return func(cfg *stele.Config) {
		d := &disk{
			cluster: c,
			member:  cfg.Name,
			done:    map[string]time.Time{},
			dirty:   map[string]int64{},
		}
		cfg.FS.(*simfs.FS).SetHook(d.operate)
	}
}

// A disk makes each sync wait for the bytes that were written to its file. It normally writes them at once
// and in order, as with direct I/O. A lazy disk keeps them in the page cache until the sync.
type disk struct {
	*cluster
	member string

	mu    sync.Mutex
	dirty map[string]int64     // by path: the bytes in the page cache
	done  map[string]time.Time // by path: when the other bytes are written
	free  time.Time            // when the disk has written all blocks so far
}

func (d *disk) operate(op simfs.Op) error {
	// Pebble syncs while it holds a mutex, and virtual time stands still while a goroutine waits for one.
	rate := d.diskRate.Load()
	if rate == 0 || strings.Contains(op.Path, "/state/") || strings.Contains(op.Path, "/meta/") {
		return nil
	}

	if op.Kind == simfs.OpSync && (strings.Contains(op.Path, "/journal/") || strings.Contains(op.Path, "/ingress/")) {
		time.Sleep(time.Duration(d.syncTime.Load()))
		if delay := d.syncDelay.Load(); delay != nil {
			time.Sleep((*delay)(d.member))
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	write := func(bytes int64) {
		d.free = time.Now().Add(max(time.Until(d.free), 0) + time.Duration(bytes)*time.Second/time.Duration(rate))
		d.done[op.Path] = d.free
	}

	switch {
	case op.Kind == simfs.OpWrite && d.lazyDisks.Load():
		d.dirty[op.Path] += op.Length
	case op.Kind == simfs.OpWrite:
		write(op.Length)
	case op.Kind == simfs.OpSync:
		bytes := d.dirty[op.Path]
		delete(d.dirty, op.Path)
		d.awaitLocked(op.Path)

		// Concurrent syncs take turns.
		const block = 128 << 10
		for ; bytes > 0; bytes -= block {
			write(min(bytes, block))
			d.awaitLocked(op.Path)
		}
	}
	return nil
}

func (d *disk) awaitLocked(path string) {
	wait := time.Until(d.done[path])
	d.mu.Unlock()
	defer d.mu.Lock()
	time.Sleep(wait)
}

// watchBystanders is like watchHolder, and also checks that no raft group has had an election.
func (c *cluster) watchBystanders() (check func()) {
	checkHolder := c.watchHolder()
	terms := c.terms()

	return func() {
		checkHolder()
		after := c.terms()
		maps.DeleteFunc(terms, func(group string, term uint64) bool { return after[group] == term })
		assert.Empty(c, terms, "these groups have had elections")
	}
}

// watchHolder gives the caller a lease and a group membership. It returns a function that checks that the
// caller has kept both.
func (c *cluster) watchHolder() (check func()) {
	leases, err := lease.Open(c.Ctx, c.Current(), "jobs", lease.Config{})
	require.NoError(c, err)
	held, err := leases.Acquire(c.Ctx, "import", lease.Options{})
	require.NoError(c, err)

	var revoked atomic.Bool
	c.Create("quiet", stele.TopicConfig{})
	consumer, err := c.Current().NewConsumer(c.Ctx, stele.ConsumerConfig{
		Group:    "bystander",
		Topics:   []string{"quiet"},
		OnRevoke: func(context.Context, []stele.TopicPartition, bool) { revoked.Store(true) },
	})
	require.NoError(c, err)
	go func() { _ = consumer.Run(c.Ctx, func(context.Context, stele.ConsumerRecord) error { return nil }) }()

	time.Sleep(5 * time.Second) // for the first elections

	return func() {
		assert.NoError(c, context.Cause(held.Context()), "the lease")
		assert.False(c, revoked.Load(), "the group has revoked the caller's partition")
		assert.Len(c, consumer.Assignment(), 1)
	}
}

// terms returns the term of each raft group.
func (c *cluster) terms() map[string]uint64 {
	status := c.Node(0).Status()
	terms := map[string]uint64{"metadata": uint64(status.Metadata.Term)}
	for _, p := range status.Partitions {
		terms[fmt.Sprint(p.Topic, "/", p.Partition)] = uint64(p.Term)
	}
	return terms
}

// liveHeap estimates the bytes that the process uses, without the contents of the simulated disks.
func liveHeap() (bytes int64) {
	runtime.GC()
	runtime.GC() // a sync.Pool, and the closed producer that contains it, survive one collection

	n, _ := runtime.MemProfile(nil, false)
	records := make([]runtime.MemProfileRecord, 2*n)
	n, _ = runtime.MemProfile(records, false)

	for _, r := range records[:n] {
		if !isOfDisk(r.Stack()) {
			// The profile samples one object in every MemProfileRate bytes, and all larger objects.
			bytes += max(r.InUseBytes(), r.InUseObjects()*int64(runtime.MemProfileRate))
		}
	}
	return bytes
}

func isOfDisk(stack []uintptr) bool {
	for frames := runtime.CallersFrames(stack); ; {
		frame, more := frames.Next()
		if found := strings.Contains(frame.Function, "/simfs."); found || !more {
			return found
		}
	}
}
