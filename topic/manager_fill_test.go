package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// filledPartition starts four nodes and writes a few megabytes to a partition with three
// replicas. to is the spare node. Log copies run at 1 MiB/s.
func filledPartition(t *testing.T) (c *cluster, top metastore.Topic, to raftlog.NodeID, want map[storage.Offset]string) {
	c = newMoves(t, 4, 1, func(cfg *topic.Config) { cfg.FillBytesPerSecond = 1 << 20 })
	top, err := c.node(1).topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
	require.NoError(t, err)
	load := c.node(2).produceSteadily(t, "orders", 0, 20_000)
	pass(time.Second)
	return c, top, c.off("orders", 0), load.end(t)
}

// onFlow installs an observer of stream data.
func (c *cluster) onFlow(f func(to, from raftlog.NodeID, b []byte) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flow = f
}

// stagedDirs returns the staged logs on a node's disk.
func (c *cluster) stagedDirs(id raftlog.NodeID) (dirs []string) {
	var walk func(dir string)
	walk = func(dir string) {
		names, err := c.disks[id].List(dir)
		if err != nil {
			return // a file
		}
		for _, name := range names {
			if path := dir + "/" + name; strings.HasSuffix(name, ".reset") {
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
	synctest.Test(t, func(t *testing.T) {
		c, top, to, want := filledPartition(t)
		var got atomic.Int64
		broken := map[raftlog.NodeID]bool{}
		c.onFlow(func(_, from raftlog.NodeID, b []byte) error {
			c.mu.Lock()
			defer c.mu.Unlock()
			if got.Add(int64(len(b))) > int64(len(broken)+1)*1_200_000 && !broken[from] {
				broken[from] = true
				return errors.New("the stream broke")
			}
			return nil
		})
		require.NoError(t, c.node(to).topics.MoveReplica(t.Context(), at("orders", 0), c.on("orders", 0)[2], to))
		c.moved("orders", 0)
		require.GreaterOrEqual(t, len(broken), 2, "it was interrupted")
		size := int64(c.node(to).topics.OpenGroup(top.Incarnation, 0).Log().Position().NextOffset) * 20_000
		require.Less(t, got.Load(), size*3/2, "nothing came twice")
		requireOn(t, c.node(to), top, 0, want)
	})
}

// A node that cannot store a copy backs off.
func TestLogCopyBacksOffOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, top, to, want := filledPartition(t)
		var refused atomic.Int64
		c.disks[to].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite && strings.Contains(op.Path, ".reset/") && refused.Add(1) > 2 {
				return syscall.ENOSPC
			}
			return nil
		})
		var got atomic.Int64
		c.onFlow(func(_, _ raftlog.NodeID, b []byte) error {
			got.Add(int64(len(b)))
			return nil
		})
		require.NoError(t, c.node(to).topics.MoveReplica(t.Context(), at("orders", 0), c.on("orders", 0)[2], to))
		pass(30 * time.Second)
		require.Greater(t, refused.Load(), int64(2))
		require.Less(t, got.Load(), int64(4<<20))
		c.disks[to].SetHook(nil)
		c.moved("orders", 0)
		requireOn(t, c.node(to), top, 0, want)
	})
}

// Installing a copy times out while the replica closes, before the journal has the reset.
func TestLogCopyIsInstalledAfterADiskStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, top, to, want := filledPartition(t)
		var copying atomic.Bool
		var stalls atomic.Int64
		c.disks[to].SetHook(func(op simfs.Op) error {
			if strings.Contains(op.Path, ".reset/") {
				copying.Store(true)
			} else if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") && copying.Load() && stalls.Add(1) == 1 {
				time.Sleep(15 * time.Second)
			}
			return nil
		})
		require.NoError(t, c.node(to).topics.MoveReplica(t.Context(), at("orders", 0), c.on("orders", 0)[2], to))
		c.moved("orders", 0)
		require.NotZero(t, stalls.Load())
		requireOn(t, c.node(to), top, 0, want)
		require.Len(t, c.stagedDirs(to), 1)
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
			synctest.Test(t, func(t *testing.T) {
				c, top, to, want := filledPartition(t)
				var got atomic.Int64
				reached := make(chan struct{})
				c.onFlow(func(_, _ raftlog.NodeID, b []byte) error {
					if n := got.Add(int64(len(b))); at > 0 && n >= at && n-int64(len(b)) < at {
						close(reached)
					}
					return nil
				})
				require.NoError(t, c.node(to).topics.MoveReplica(t.Context(), topic.TopicPartition{Topic: "orders"}, c.on("orders", 0)[2], to))
				if at > 0 {
					<-reached
				} else {
					settle(t, "filled", func() bool { return c.node(to).topics.Stats().Fills == 1 })
				}
				c.crash(to, simfs.Strict)
				c.start(to)
				c.moved("orders", 0)
				c.awaitConf(t, top, 0)
				requireOn(t, c.node(to), top, 0, want)
				require.LessOrEqual(t, len(c.stagedDirs(to)), 1, "%v", c.stagedDirs(to))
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
			synctest.Test(t, func(t *testing.T) {
				c, top, to, want := filledPartition(t)
				leader := c.leader("orders", 0)
				var fromLeader, fromOthers, damaged atomic.Int64
				c.onFlow(func(_, from raftlog.NodeID, b []byte) error {
					if from != leader.id {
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
					segments := c.segments(leader.id)
					require.Greater(t, len(segments), 8)
					require.NoError(t, c.disks[leader.id].Flip(segments[len(segments)/2], 100_000, 3))
					damaged.Add(1)
				}
				old := c.on("orders", 0)[2]
				require.NoError(t, c.node(to).topics.MoveReplica(t.Context(), topic.TopicPartition{Topic: "orders"}, old, to))
				c.moved("orders", 0)
				c.awaitConf(t, top, 0)
				requireOn(t, c.node(to), top, 0, want)
				require.EqualValues(t, 1, damaged.Load())
				require.Greater(t, fromLeader.Load(), int64(1_000_000), "the leader was asked first")
				require.Greater(t, fromOthers.Load(), int64(1_000_000), "and others for the rest")
				require.EqualValues(t, 1, c.node(to).topics.Stats().Fills)
				sent := fromLeader.Load() + fromOthers.Load()
				require.Less(t, sent, int64(len(want)*20_000*3/2), "what had come was not sent again")
			})
		})
	}
}

// segments returns the partition's segment files on a node, in order.
func (c *cluster) segments(id raftlog.NodeID) []string { return c.files(id, ".seg") }

// files returns a node's topic files with the given suffix, in order.
func (c *cluster) files(id raftlog.NodeID, suffix string) (paths []string) {
	var walk func(dir string)
	walk = func(dir string) {
		names, err := c.disks[id].List(dir)
		if err != nil {
			return // a file
		}
		for _, name := range names {
			if path := dir + "/" + name; strings.HasSuffix(name, suffix) {
				paths = append(paths, path)
			} else {
				walk(path)
			}
		}
	}
	walk("data/topics")
	slices.Sort(paths)
	return paths
}

// read returns the name and contents of each file.
func (c *cluster) read(id raftlog.NodeID, paths []string) (all []string) {
	for _, path := range paths {
		f, err := c.disks[id].Open(path)
		require.NoError(c.t, err)
		info, err := f.Stat()
		require.NoError(c.t, err)
		b := make([]byte, info.Size())
		_, err = f.ReadAt(b, 0)
		require.NoError(c.t, err)
		require.NoError(c.t, f.Close())
		all = append(all, path[strings.LastIndex(path, "/"):]+string(b))
	}
	return all
}
