package raftlog_test

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// orderedSender delivers frames in order, like TCP.
type orderedSender struct {
	net   *network
	from  raftlog.NodeID
	mu    sync.Mutex
	queue []func()
}

func (s *orderedSender) Send(to raftlog.NodeID, _ uint8, frame []byte) {
	s.net.mu.Lock()
	host, cut := s.net.hosts[to], s.net.cut[[2]raftlog.NodeID{s.from, to}]
	s.net.mu.Unlock()
	if host == nil || cut {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = append(s.queue, func() { host.HandleFrame(s.from, frame) })
	time.AfterFunc(time.Millisecond, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.queue[0]()
		s.queue = s.queue[1:]
	})
}

// startLagging starts three nodes and writes entries of 1 KiB to each group while
// the returned node is isolated.
func startLagging(t *testing.T, groups, entries int, config func(*raftlog.Config)) (*cluster, *node) {
	c := newCluster(t, 1, 3, groups)
	c.config = func(cfg *raftlog.Config) {
		cfg.KeepBytes, cfg.MaxMessageBytes = 1<<10, 2<<10
		cfg.Sender = &orderedSender{net: c.net, from: cfg.Node}
		if config != nil {
			config(cfg)
		}
	}
	c.startAll()
	t.Cleanup(c.stopAll)
	lagging := c.nodes[2]
	c.net.isolate(lagging.id, true)
	for _, g := range c.groups {
		for i := range entries {
			c.mustPropose(g, fmt.Sprintf("%1024d", i))
		}
	}
	return c, lagging
}

// onLogRead calls f before each read of a partition log on any node.
func (c *cluster) onLogRead(f func() error) {
	for _, n := range c.nodes {
		n.disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpRead && strings.Contains(op.Path, "/groups/") && strings.HasSuffix(op.Path, ".seg") {
				return f()
			}
			return nil
		})
	}
}

func TestCatchUpReadsDoNotBlockTheLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, lagging := startLagging(t, 1, 10, nil)
		leader := c.leader(1)
		term := leader.group(1).Status().Term
		var blocked atomic.Bool
		c.onLogRead(func() error {
			if !blocked.Swap(true) {
				virtual.Sleep(10 * election)
			}
			return nil
		})
		c.net.isolate(lagging.id, false)
		virtual.Sleep(2 * election)
		require.True(t, blocked.Load())
		start := time.Now()
		require.NoError(t, leader.propose(1, "during the read").Err)
		require.Less(t, time.Since(start), tick)
		require.Len(t, c.settle(1), 11)
		require.Equal(t, term, leader.group(1).Status().Term)
	})
}

func TestCatchUpIsBoundedPerNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, lagging := startLagging(t, 12, 16, func(cfg *raftlog.Config) {
			cfg.MaxCatchUpBytes = 16 << 10
			cfg.MaxUnwrittenBytes, cfg.MaxUnwrittenBytesPerNode = 32<<10, 32<<10
		})
		sent := func() uint64 { return c.nodes[0].host.Stats().BytesSent + c.nodes[1].host.Stats().BytesSent }
		before := sent()
		c.net.isolate(lagging.id, false)
		for _, g := range c.groups {
			require.Len(t, c.settle(g), 16)
		}
		require.Zero(t, lagging.host.Stats().MessagesDropped)
		require.Less(t, sent()-before, uint64(12*16<<10*3/2), "entries are sent about once")
	})
}

func TestCatchUpRetriesFailedReads(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, lagging := startLagging(t, 1, 10, nil)
		var reads atomic.Int64
		c.onLogRead(func() error { return fmt.Errorf("read %d failed", reads.Add(1)) })
		c.net.isolate(lagging.id, false)
		virtual.Sleep(20 * tick)
		require.Positive(t, reads.Load())
		require.LessOrEqual(t, reads.Load(), int64(40), "retries are paced")
		c.onLogRead(func() error { return nil })
		require.Len(t, c.settle(1), 10)
	})
}

// lossySender drops every fifth append frame to or from node 3.
type lossySender struct {
	raftlog.Sender
	from raftlog.NodeID
	sent int
}

func (s *lossySender) Send(to raftlog.NodeID, class uint8, frame []byte) {
	if class == raftlog.ClassAppend && (s.from == 3 || to == 3) {
		s.sent++
		if s.sent%5 == 0 {
			return
		}
	}
	s.Sender.Send(to, class, frame)
}

func TestCatchUpRecoversFromLostFrames(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, lagging := startLagging(t, 3, 20, func(cfg *raftlog.Config) {
			cfg.MaxCatchUpBytes = 8 << 10
			cfg.Sender = &lossySender{Sender: cfg.Sender, from: cfg.Node}
		})
		c.net.isolate(lagging.id, false)
		for _, g := range c.groups {
			require.Len(t, c.settle(g), 20)
		}
	})
}

// The leader skips a divergent suffix by term, not one entry per round trip.
func TestCatchUpReplacesDivergentEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const entries = 100
		c, third := startLagging(t, 1, 0, nil)
		c.net.isolate(third.id, false)
		c.mustPropose(1, "shared")
		c.settle(1)
		old := c.leader(1)
		c.net.isolate(old.id, true)
		for range entries {
			old.group(1).Propose([]byte("divergent"), func(raftlog.Proposal) {})
		}
		virtual.Sleep(3 * election)
		for i := range entries + 20 {
			c.mustPropose(1, fmt.Sprintf("%100d", i))
		}
		// The next leader starts probing at the end of its log.
		require.NoError(t, c.leader(1).group(1).TransferLeadership(t.Context(), 0))
		c.mustPropose(1, "last")
		before := old.host.Stats().MessagesReceived
		c.net.isolate(old.id, false)
		require.Len(t, c.settle(1), entries+22)
		require.Less(t, old.host.Stats().MessagesReceived-before, uint64(entries/2))
	})
}

// retainedEntries makes the state machines drop their records and returns a function
// that counts how many of those the hosts still reference.
func (c *cluster) retainedEntries() func() int {
	var refs []weak.Pointer[byte]
	for _, n := range c.nodes {
		for _, l := range n.ledgers {
			l.mu.Lock()
			for _, r := range l.records {
				refs = append(refs, weak.Make(&r[0]))
			}
			clear(l.records)
			l.mu.Unlock()
		}
	}
	return func() (n int) {
		runtime.GC()
		for _, r := range refs {
			if r.Value() != nil {
				n++
			}
		}
		return n
	}
}

func TestIdleGroupsReleaseEntries(t *testing.T) {
	for _, size := range []int{1 << 10, 100 << 10} {
		bubble(t, func(t *testing.T) {
			c := startCluster(t, 1, 3, 2)
			defer c.stopAll()
			for _, g := range c.groups {
				c.mustPropose(g, strings.Repeat("x", size))
				c.settle(g)
			}
			retained := c.retainedEntries()
			virtual.Sleep(10 * election)
			require.Zero(t, retained(), "entries of %d bytes", size)
		})
	}
}

func TestAppliedEntriesAreBoundedPerNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 8)
		c.config = func(cfg *raftlog.Config) { cfg.KeepBytesPerNode = 16 << 10 }
		c.startAll()
		defer c.stopAll()
		for range 6 {
			for _, g := range c.groups {
				c.mustPropose(g, strings.Repeat("x", 1<<10))
			}
		}
		virtual.Sleep(tick)
		require.LessOrEqual(t, c.retainedEntries()(), 16)
	})
}
