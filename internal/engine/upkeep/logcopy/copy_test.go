package logcopy_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// filledPartition starts four nodes and writes a few megabytes to a partition with three
// replicas. to is the spare node. Log copies run at 1 MiB/s.
func filledPartition(t *testing.T) (c *rig.Cluster, top metastore.Topic, to raftlog.NodeID, want map[storage.Offset]string) {
	c = rig.StartForMoves(t, 4, 1, func(cfg *topic.Config) { cfg.FillBytesPerSecond = 1 << 20 })
	top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
	require.NoError(t, err)
	load := c.Node(2).ProduceSteadily(t, "orders", 0, 20_000)
	rig.Pass(time.Second)
	return c, top, c.Off("orders", 0), load.End(t)
}

// stagedDirs returns the staged logs on a node's disk.
func stagedDirs(c *rig.Cluster, id raftlog.NodeID) (dirs []string) {
	var walk func(dir string)
	walk = func(dir string) {
		names, err := c.Disks[id].List(dir)
		if err != nil {
			return // a file
		}
		for _, name := range names {
			path := dir + "/" + name
			if strings.HasSuffix(name, ".reset") {
				dirs = append(dirs, path)
			} else {
				walk(path)
			}
		}
	}
	walk("data/topics")
	return dirs
}

// A log copy resumes from another sender after two streams break, without resending data.
//
// Property: R24
func TestLogCopyResumesFromAnotherSender(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, top, to, want := filledPartition(t)
		var got atomic.Int64
		broken := map[raftlog.NodeID]bool{}
		var mu sync.Mutex
		c.OnFlow(func(_, from raftlog.NodeID, b []byte) error {
			mu.Lock()
			defer mu.Unlock()
			if got.Add(int64(len(b))) > int64(len(broken)+1)*1_200_000 && !broken[from] {
				broken[from] = true
				return errors.New("the stream broke")
			}
			return nil
		})
		require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), rig.At("orders", 0), c.On("orders", 0)[2], to))
		c.Moved("orders", 0)
		require.GreaterOrEqual(t, len(broken), 2, "it was interrupted")
		size := int64(c.Node(to).Group(top.Incarnation, 0).Log().Position().NextOffset) * 20_000
		require.Less(t, got.Load(), size*3/2, "nothing came twice")
		rig.RequireOn(t, c.Node(to), top, 0, want)
	})
}

// A node that cannot store a copy backs off.
func TestLogCopyBacksOffOnAFullDisk(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, top, to, want := filledPartition(t)
		var refused atomic.Int64
		c.Disks[to].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite && strings.Contains(op.Path, ".reset/") && refused.Add(1) > 2 {
				return syscall.ENOSPC
			}
			return nil
		})
		var got atomic.Int64
		c.OnFlow(func(_, _ raftlog.NodeID, b []byte) error {
			got.Add(int64(len(b)))
			return nil
		})
		require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), rig.At("orders", 0), c.On("orders", 0)[2], to))
		rig.Pass(30 * time.Second)
		require.Greater(t, refused.Load(), int64(2))
		require.Less(t, got.Load(), int64(4<<20))
		c.Disks[to].SetHook(nil)
		c.Moved("orders", 0)
		rig.RequireOn(t, c.Node(to), top, 0, want)
	})
}

// Installing a copy times out while the replica closes, before the journal has the reset.
func TestLogCopyIsInstalledAfterADiskStall(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, top, to, want := filledPartition(t)
		var copying atomic.Bool
		var stalls atomic.Int64
		c.Disks[to].SetHook(func(op simfs.Op) error {
			if strings.Contains(op.Path, ".reset/") {
				copying.Store(true)
			} else if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") && copying.Load() && stalls.Add(1) == 1 {
				time.Sleep(15 * time.Second)
			}
			return nil
		})
		require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), rig.At("orders", 0), c.On("orders", 0)[2], to))
		c.Moved("orders", 0)
		require.NotZero(t, stalls.Load())
		rig.RequireOn(t, c.Node(to), top, 0, want)
		require.Len(t, stagedDirs(c, to), 1)
	})
}

// The receiver loses power at any point of a log copy, including just after installing it. It
// ends up with the whole log and no leftovers.
//
// Property: R24
func TestAFillOfANodeThatLosesPower(t *testing.T) {
	longtest.Skip(t)
	for _, at := range []int64{1, 1_000_000, 3_000_000, -1} {
		t.Run(fmt.Sprint("after ", at, " bytes"), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c, top, to, want := filledPartition(t)
				var got atomic.Int64
				reached := make(chan struct{})
				c.OnFlow(func(_, _ raftlog.NodeID, b []byte) error {
					if n := got.Add(int64(len(b))); at > 0 && n >= at && n-int64(len(b)) < at {
						close(reached)
					}
					return nil
				})
				require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), topic.TopicPartition{Topic: "orders"}, c.On("orders", 0)[2], to))
				if at > 0 {
					<-reached
				} else {
					rig.Settle(t, "filled", func() bool { return c.Node(to).Topics.Stats().Fills == 1 })
				}
				c.Crash(to, simfs.Strict)
				c.Start(to)
				c.Moved("orders", 0)
				c.AwaitConf(t, top, 0)
				rig.RequireOn(t, c.Node(to), top, 0, want)
				require.LessOrEqual(t, len(stagedDirs(c, to)), 1, "%v", stagedDirs(c, to))
			})
		})
	}
}

// A flipped bit on the sender's disk or on the wire is detected, and the copy continues from
// another sender.
//
// Property: R24
func TestAFillPassesOverDamage(t *testing.T) {
	for _, where := range []string{"on the wire", "on the disk"} {
		t.Run(where, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c, top, to, want := filledPartition(t)
				leader := c.Leader("orders", 0)
				var fromLeader, fromOthers, damaged atomic.Int64
				c.OnFlow(func(_, from raftlog.NodeID, b []byte) error {
					if from != leader.ID {
						fromOthers.Add(int64(len(b)))
						return nil
					}
					before := fromLeader.Add(int64(len(b))) - int64(len(b))
					if at := 1_500_000 - before; where == "on the wire" && at >= 0 && at < int64(len(b)) {
						b[at] ^= 4
						damaged.Add(1)
					}
					return nil
				})
				if where == "on the disk" {
					segments := c.Segments(leader.ID)
					require.Greater(t, len(segments), 8)
					require.NoError(t, c.Disks[leader.ID].Flip(segments[len(segments)/2], 100_000, 3))
					damaged.Add(1)
				}
				old := c.On("orders", 0)[2]
				require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), topic.TopicPartition{Topic: "orders"}, old, to))
				c.Moved("orders", 0)
				c.AwaitConf(t, top, 0)
				rig.RequireOn(t, c.Node(to), top, 0, want)
				require.EqualValues(t, 1, damaged.Load())
				require.Greater(t, fromLeader.Load(), int64(1_000_000), "the leader was asked first")
				require.Greater(t, fromOthers.Load(), int64(1_000_000), "and others for the rest")
				require.EqualValues(t, 1, c.Node(to).Topics.Stats().Fills)
				sent := fromLeader.Load() + fromOthers.Load()
				require.Less(t, sent, int64(len(want)*20_000*3/2), "what had come was not sent again")
			})
		})
	}
}

func TestLogCopyResumesAfterARestart(t *testing.T) {
	for name, stop := range map[string]func(*rig.Cluster, raftlog.NodeID){
		"kill": func(c *rig.Cluster, id raftlog.NodeID) { c.Crash(id, simfs.Kill) },
		"close": func(c *rig.Cluster, id raftlog.NodeID) {
			require.NoError(t, c.Node(id).Topics.Close())
			c.Crash(id, simfs.Kill)
		},
	} {
		t.Run(name, func(t *testing.T) {
			longtest.SkipSlow(t)
			virtual.Test(t, func(t *testing.T) {
				c, top, to, want := filledPartition(t)
				size := uint64(len(want)) * 20_000
				require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), rig.At("orders", 0), c.On("orders", 0)[2], to))
				rig.Settle(t, "mostly copied", func() bool { return c.Node(to).Topics.Stats().FilledIn > size*3/4 })

				stop(c, to)
				c.Start(to)
				c.Moved("orders", 0)
				stats := c.Node(to).Topics.Stats()
				require.EqualValues(t, 1, stats.Fills)
				require.Less(t, stats.FilledIn, size/2)
				rig.RequireOn(t, c.Node(to), top, 0, want)
				require.Len(t, stagedDirs(c, to), 1)
			})
		})
	}
}
