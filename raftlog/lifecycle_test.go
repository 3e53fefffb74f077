package raftlog_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

func TestTransferLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		for range 4 {
			old := c.leader(1)
			to := c.nodes[int(old.id)%3]
			ctx, cancel := withTimeout(5 * election)
			began := time.Now()
			require.NoError(t, old.groups[1].TransferLeadership(ctx, replicaOf(1, to.id)))
			cancel()
			require.Less(t, time.Since(began), election)
			require.Equal(t, to, c.leader(1))
			c.mustPropose(1, "y")
		}
		// A transfer fails on a follower, and to a dead node.
		old := c.leader(1)
		other := c.nodes[int(old.id)%3]
		ctx, cancel := withTimeout(5 * election)
		defer cancel()
		var elsewhere *raftlog.NotLeaderError
		require.ErrorAs(t, other.groups[1].TransferLeadership(ctx, 0), &elsewhere)
		c.stop(other)
		err := old.groups[1].TransferLeadership(ctx, replicaOf(1, other.id))
		require.ErrorIs(t, err, raftlog.ErrTransferFailed)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		c.mustPropose(1, "it leads on")
		require.ErrorIs(t, old.groups[1].TransferLeadership(ctx, 12345), raftlog.ErrNoTarget)
	})
}

// Every blocking call returns when its context ends or the host stops.
//
// Property: L4
func TestContexts(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		n := c.leader(1)
		gate := make(chan struct{})
		open := sync.OnceFunc(func() { close(gate) })
		defer open()
		n.ledgers[1].blockApply(gate)
		done := make(chan raftlog.Proposal, 1)
		n.groups[1].Propose([]byte("y"), func(p raftlog.Proposal) { done <- p })
		virtual.Sleep(tick)
		c.net.isolate(n.id, true)

		for _, c := range []struct {
			name string
			call func(ctx context.Context) error
		}{
			{"ReadIndex", func(ctx context.Context) error {
				_, err := n.groups[1].ReadIndex(ctx)
				return err
			}},
			{"TransferLeadership", func(ctx context.Context) error {
				return n.groups[1].TransferLeadership(ctx, replicaOf(1, c.nodes[int(n.id)%3].id))
			}},
			{"CloseGroup", func(ctx context.Context) error { return n.host.CloseGroup(ctx, replicaOf(1, n.id)) }},
		} {
			cause := fmt.Errorf("cause of %s", c.name)
			ctx, cancel := context.WithCancelCause(context.Background())
			time.AfterFunc(3*time.Millisecond, func() { cancel(cause) })
			began := time.Now()
			err := c.call(ctx)
			require.ErrorIs(t, err, context.Canceled, c.name)
			require.ErrorIs(t, err, cause, c.name)
			require.Equal(t, raftlog.OutcomeUnknown, raftlog.OutcomeOf(err), c.name)
			require.Equal(t, 3*time.Millisecond, time.Since(began), c.name)
		}
		open()
		<-done
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		require.NoError(t, n.host.CloseGroup(ctx, replicaOf(1, n.id)), "another call finishes")
	})
}

// Close and Abort end all calls and goroutines, and may be called repeatedly at any time.
//
// Property: L3
func TestCloseAndAbort(t *testing.T) {
	for i := range seeds(24, 6) {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, uint64(i), 3, 3)
				defer c.stopAll()
				c.startAll()
				acked := &acknowledged{}
				var wg sync.WaitGroup
				stop := make(chan struct{})
				c.load(acked, stop, &wg)
				virtual.Sleep(time.Duration(i*i) * 5 * time.Millisecond)
				n := c.nodes[i%3]
				disk := n.disk
				ctx, cancel := withTimeout(time.Duration(i%4) * time.Second)
				defer cancel()
				began := time.Now()
				var closers sync.WaitGroup
				for k := range 3 {
					closers.Go(func() {
						if (k+i)%3 == 0 {
							n.host.Abort()
						} else {
							_ = n.host.Close(ctx)
						}
					})
				}
				closers.Wait()
				require.LessOrEqual(t, time.Since(began), election+2*tick)
				require.NoError(t, n.store.Close())
				ops := disk.Ops()
				for _, g := range c.groups {
					p := n.propose(g, "late")
					require.ErrorIs(t, p.Err, raftlog.ErrClosed)
					require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(p.Err))
					_, err := n.groups[g].ReadIndex(context.Background())
					require.ErrorIs(t, err, raftlog.ErrClosed)
					require.ErrorIs(t, n.groups[g].TransferLeadership(context.Background(), 0), raftlog.ErrClosed)
				}
				n.host.HandleFrame(2, []byte("late"))
				virtual.Sleep(election)
				require.Equal(t, ops, disk.Ops(), "something was written after the end")
				n.host.Abort()
				require.NoError(t, n.host.Close(ctx))
				n.host = nil
				require.NoError(t, c.start(n))
				close(stop)
				wg.Wait()
				acked.check(t, c)
			})
		})
	}
}

// Close transfers leadership and leaves a checkpoint for the next start.
//
// Property: H10
func TestCloseHandsOver(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 5)
		defer c.stopAll()
		for _, g := range c.groups {
			c.mustPropose(g, "x")
		}
		n := c.leader(1)
		ctx, cancel := withTimeout(5 * time.Second)
		defer cancel()
		began := time.Now()
		require.NoError(t, n.host.Close(ctx))
		require.Less(t, time.Since(began), election/2)
		require.NoError(t, n.store.Close())
		n.host = nil
		for _, g := range c.groups {
			require.NotEqual(t, n, c.leader(g))
		}
		require.Less(t, time.Since(began), election/2, "an election time-out passed")
		store, err := storage.Open(storage.Config{FS: n.disk, Dir: "/node/" + fmt.Sprint(uint64(n.id)), JournalFileSize: 64 << 10, SegmentSize: 16 << 10})
		require.NoError(t, err)
		for _, st := range store.Replicas() {
			require.Empty(t, st.Tail, "%v", st.Replica)
		}
		require.NoError(t, store.Close())
	})
}

// Close tries the next voter if the first has just died.
//
// Property: H10, R16
func TestCloseHandsOverToTheNext(t *testing.T) {
	for dead := range 4 {
		bubble(t, func(t *testing.T) {
			c := startCluster(t, 1, 5, 3)
			defer c.stopAll()
			for _, g := range c.groups {
				c.mustPropose(g, "x")
			}
			n := c.leader(1)
			others := slices.DeleteFunc(slices.Clone(c.nodes), func(o *node) bool { return o == n })
			c.net.isolate(others[dead].id, true)
			require.NoError(t, n.host.Close(context.Background()))
			began := time.Now()
			require.NoError(t, n.store.Close())
			n.host = nil
			for _, g := range c.groups {
				c.leader(g)
			}
			require.Less(t, time.Since(began), election/2, "an election time-out passed")
		})
	}
}

// If no voter can take over, Close returns within one election timeout per voter, plus two.
func TestCloseWithoutTarget(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		n := c.leader(1)
		c.net.isolate(n.id, true)
		began := time.Now()
		require.NoError(t, n.host.Close(context.Background()))
		require.LessOrEqual(t, time.Since(began), 5*(election+tick))
	})
}

// Close returns even if the node fails during the transfer.
//
// Property: L3
func TestCloseOfAFailingNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		n := c.leader(1)
		c.net.isolate(n.id, true) // no transfer can succeed
		closed := make(chan error, 1)
		go func() { closed <- n.host.Close(context.Background()) }()
		virtual.Sleep(2 * tick)
		n.disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				return errDisk
			}
			return nil
		})
		select {
		case err := <-closed:
			require.ErrorIs(t, err, errDisk)
		case <-time.After(time.Minute):
			require.FailNow(t, "Close hangs", "%v", n.host.Failed())
		}
	})
}

// A second Close waits on a channel, so that virtual time passes while the first is blocked.
func TestCloseTwiceBehindAStuckSync(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		n := c.nodes[0]
		release := stallSyncs(n)
		defer release()
		n.groups[1].Propose([]byte("y"), func(raftlog.Proposal) {})
		virtual.Sleep(tick)
		var wg sync.WaitGroup
		ended := make(chan struct{})
		for range 2 {
			wg.Go(n.host.Abort)
			wg.Go(func() {
				ctx, cancel := withTimeout(time.Second)
				defer cancel()
				_ = n.host.Close(ctx)
			})
		}
		go func() { wg.Wait(); close(ended) }()
		virtual.Sleep(time.Minute)
		select {
		case <-ended:
			require.FailNow(t, "closed before the sync ended")
		default:
		}
		release()
		<-ended
	})
}

// Two clusters in one process are independent: stalling, failing and closing one does not
// affect the other.
//
// Property: L2
func TestHostsShareNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		a, b := startCluster(t, 1, 3, 2), startCluster(t, 2, 3, 2)
		defer a.stopAll()
		defer b.stopAll()
		a.mustPropose(1, "a")
		b.mustPropose(1, "b")
		b.settle(1)
		b.settle(2)
		before := b.nodes[0].host.Stats()
		for i := range 100 {
			a.mustPropose(1, fmt.Sprint(i))
		}
		after := b.nodes[0].host.Stats()
		require.Equal(t, before.Proposals, after.Proposals)
		require.Equal(t, before.EntriesApplied, after.EntriesApplied)
		a.stopAll()
		b.mustPropose(1, "c")
		require.Equal(t, []string{"b", "c"}, b.settle(1))
		require.Equal(t, before.EntriesApplied+1, b.nodes[0].host.Stats().EntriesApplied)
		require.Equal(t, before.ElectionsWon, b.nodes[0].host.Stats().ElectionsWon)
	})
}

// Dormant, closed and detached replicas survive rotations and restarts.
func TestGroupsComeAndGo(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 4)
		defer c.stopAll()
		for _, g := range c.groups {
			c.mustPropose(g, "x")
			c.settle(g)
		}
		n := c.nodes[0]
		ctx, cancel := withTimeout(time.Minute)
		defer cancel()
		rotate := func() {
			before := n.host.Stats().Rotations
			for i := 0; n.host.Stats().Rotations < before+3; i++ {
				c.mustPropose(4, fmt.Sprint(i, strings.Repeat("y", 3000)))
			}
		}
		require.NoError(t, n.host.CloseGroup(ctx, replicaOf(1, 1)))
		require.NoError(t, n.host.CloseGroup(ctx, replicaOf(1, 1)), "twice")
		require.NoError(t, n.host.SetAside(ctx, replicaOf(2, 1)))
		require.NoError(t, n.host.SetAside(ctx, replicaOf(2, 1)), "twice")
		require.ErrorIs(t, n.propose(1, "closed").Err, raftlog.ErrClosed)
		err := n.host.SetAside(ctx, 4711)
		require.ErrorIs(t, err, raftlog.ErrUnknownReplica)
		rotate()

		_, err = n.host.OpenGroup(c.options(n, 2, &ledger{}))
		require.ErrorIs(t, err, raftlog.ErrSetAside)
		require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
		_, err = n.host.OpenGroup(c.options(n, 3, &ledger{}))
		require.ErrorIs(t, err, raftlog.ErrReplicaOpen)
		again := &ledger{}
		group, err := n.host.OpenGroup(c.options(n, 1, again))
		require.NoError(t, err)
		n.ledgers[1] = again
		n.setGroup(1, group)
		c.mustPropose(1, "reopened")
		require.Equal(t, []string{"x", "reopened"}, c.settle(1))

		// After a restart all replicas are dormant, and rotations preserve one that is never
		// opened.
		c.crash(n, simfs.Strict)
		all := c.groups
		c.groups = []raftlog.GroupID{4}
		require.NoError(t, c.start(n))
		rotate()
		rotate()
		group, err = n.host.OpenGroup(c.options(n, 1, &ledger{}))
		require.NoError(t, err)
		require.GreaterOrEqual(t, group.Status().Last, raftlog.Index(3))
		c.groups = all
		_, err = n.host.OpenGroup(c.options(n, 2, &ledger{}))
		require.ErrorIs(t, err, raftlog.ErrSetAside)
		c.settle(4)
	})
}

// Property: R32
func TestOpenGroupRefuses(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 1)
		defer c.stopAll()
		host := c.nodes[0].host
		open := func(change func(o *raftlog.GroupOptions)) error {
			o := c.options(c.nodes[0], 2, &ledger{})
			change(&o)
			_, err := host.OpenGroup(o)
			require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err), "%v", err)
			return err
		}
		require.ErrorIs(t, open(func(o *raftlog.GroupOptions) { o.Create = nil }), raftlog.ErrUnknownReplica)
		require.Error(t, open(func(o *raftlog.GroupOptions) { o.Machine = nil }))
		require.Error(t, open(func(o *raftlog.GroupOptions) { o.Group = 0 }))
		// Create must list the replica if it has a configuration.
		require.Error(t, open(func(o *raftlog.GroupOptions) { o.Replica = 4711 }))
		// A replica cannot move to another group.
		require.NoError(t, host.CloseGroup(context.Background(), replicaOf(1, 1)))
		require.Error(t, open(func(o *raftlog.GroupOptions) {
			*o = c.options(c.nodes[0], 1, &ledger{})
			o.Group = 7
		}))
	})
}

func TestManyGroups(t *testing.T) {
	bubble(t, func(t *testing.T) {
		groups := 200
		c := startCluster(t, 1, 3, groups)
		defer c.stopAll()
		var wg sync.WaitGroup
		for _, g := range c.groups {
			wg.Go(func() {
				for i := range 3 {
					c.mustPropose(g, fmt.Sprint(g, i))
				}
			})
		}
		wg.Wait()
		for _, g := range c.groups {
			require.Len(t, c.settle(g), 3)
		}
		var rounds, roundFrames, frames, messages uint64
		for _, n := range c.nodes {
			s := n.host.Stats()
			require.Equal(t, groups, s.Groups)
			rounds, roundFrames = rounds+s.Rounds, roundFrames+s.RoundFrames
			frames, messages = frames+s.FramesSent, messages+s.MessagesSent
		}
		// Many groups share rounds and frames.
		require.Greater(t, roundFrames, 2*rounds)
		require.Greater(t, messages, 2*frames)
	})
}

func TestStrayFrames(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 1)
		defer c.stopAll()
		host := c.nodes[0].host
		host.HandleFrame(2, nil)
		host.HandleFrame(2, []byte{9, 9, 9})
		host.HandleFrame(2, []byte{1, 3})
		require.EqualValues(t, 3, host.Stats().FramesMalformed)
		c.mustPropose(1, "x")
	})
}

func TestConfig(t *testing.T) {
	store, err := storage.Open(storage.Config{FS: simfs.New(1), Dir: "/n"})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	good := raftlog.Config{Node: 1, Store: store, Sender: sender{newNetwork(), 1}}
	for field, change := range map[string]func(*raftlog.Config){
		"Node":                       func(c *raftlog.Config) { c.Node = 0 },
		"Store":                      func(c *raftlog.Config) { c.Store = nil },
		"Sender":                     func(c *raftlog.Config) { c.Sender = nil },
		"Loops":                      func(c *raftlog.Config) { c.Loops = 65 },
		"Tick":                       func(c *raftlog.Config) { c.Tick = time.Microsecond },
		"HeartbeatTicks":             func(c *raftlog.Config) { c.HeartbeatTicks = -1 },
		"ElectionTicks":              func(c *raftlog.Config) { c.ElectionTicks = 2 },
		"MaxUncommittedBytes":        func(c *raftlog.Config) { c.MaxUncommittedBytes = 5 },
		"MaxUncommittedBytesPerNode": func(c *raftlog.Config) { c.MaxUncommittedBytesPerNode = 5 },
		"MaxUnwrittenBytes":          func(c *raftlog.Config) { c.MaxUnwrittenBytes = -1 },
		"MaxUnwrittenBytesPerNode":   func(c *raftlog.Config) { c.MaxUnwrittenBytesPerNode = 5 },
		"MaxMessageBytes":            func(c *raftlog.Config) { c.MaxMessageBytes = 5 },
		"MaxInflightBytes":           func(c *raftlog.Config) { c.MaxInflightBytes = 5 },
		"MaxApplyBytes":              func(c *raftlog.Config) { c.MaxApplyBytes = 5 },
		"KeepBytes":                  func(c *raftlog.Config) { c.KeepBytes = 5 },
		"MaxFrameBytes":              func(c *raftlog.Config) { c.MaxFrameBytes = 5 },
	} {
		cfg := good
		change(&cfg)
		_, err := raftlog.Open(cfg)
		var wrong *raftlog.ConfigError
		require.ErrorAs(t, err, &wrong, field)
		require.Equal(t, field, wrong.Field)
	}
}

// Calls that race with shutdown may return before the loop responds. The race detector checks
// that they share no memory with it.
func TestCallsRaceWithShutdown(t *testing.T) {
	for seed := range uint64(seeds(100, 30)) {
		bubble(t, func(t *testing.T) {
			c := startCluster(t, seed, 1, 3)
			defer c.stopAll()
			n := c.nodes[0]
			var wg sync.WaitGroup
			var setAside, opened [12]error
			returned := make(chan struct{}, 24)
			for i := range 12 {
				wg.Go(func() {
					defer func() { returned <- struct{}{} }()
					setAside[i] = n.host.SetAside(context.Background(), replicaOf(raftlog.GroupID(1+i%3), 1))
				})
				wg.Go(func() {
					defer func() { returned <- struct{}{} }()
					_, opened[i] = n.host.OpenGroup(c.options(n, raftlog.GroupID(10+i), &ledger{}))
				})
			}
			for range seed % 24 {
				<-returned
			}
			require.NoError(t, n.host.Close(context.Background()))
			wg.Wait()

			// A call either failed with ErrClosed, or its effect survives a restart.
			c.stop(n)
			c.groups = nil
			require.NoError(t, c.start(n))
			reopen := func(g int) error {
				o := c.options(n, raftlog.GroupID(g), &ledger{})
				o.Create = nil
				_, err := n.host.OpenGroup(o)
				return err
			}
			for i := range 12 {
				if setAside[i] == nil {
					require.ErrorIs(t, reopen(1+i%3), raftlog.ErrSetAside)
				} else {
					require.ErrorIs(t, setAside[i], raftlog.ErrClosed)
				}
				if opened[i] == nil {
					require.NoError(t, reopen(10+i))
				} else {
					require.ErrorIs(t, opened[i], raftlog.ErrClosed)
				}
			}
		})
	}
}
