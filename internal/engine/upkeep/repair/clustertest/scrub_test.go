//go:build integration

package clustertest

import (
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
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

var damageFlips = flag.Int("damage.flips", 5, "how many bits are flipped one by one")

var damageMiB = flag.Int("damage.mib", 2, "size of the log that is damaged, in MiB")

// repairCluster has three nodes with one partition of a few MiB, and records their corruption
// events.
type repairCluster struct {
	*rig.Cluster
	top  metastore.Topic
	want []string

	telling sync.Mutex
	told    map[raftlog.NodeID][]topic.DamageChange
}

func newRepairCluster(t *testing.T, seed uint64, mib int) *repairCluster {
	d := &repairCluster{told: map[raftlog.NodeID][]topic.DamageChange{}}
	d.Cluster = rig.New(t, 3, seed)
	d.Segment = int64(mib) << 18 // a little over four segments
	d.Config = func(cfg *topic.Config) {
		node := cfg.Node
		cfg.NoBalance, cfg.NoHandBack = true, true
		cfg.VerifyInterval, cfg.VerifyBytesPerSecond = 5*time.Minute, 1<<30
		cfg.OnDamage = func(c topic.DamageChange) {
			d.telling.Lock()
			defer d.telling.Unlock()
			d.told[node] = append(d.told[node], c)
		}
	}
	d.StartAll()
	var err error
	d.top, err = d.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
	require.NoError(t, err)
	p := rig.NewProducer(t, d.Node(1), topic.ProducerConfig{})
	for i := range mib << 20 / 10_000 {
		d.want = append(d.want, fmt.Sprintf("%d-%s", i, strings.Repeat("x", 10_000)))
		_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record(d.want[i]))
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(t.Context()))
	rig.Settle(t, "all have all", func() bool {
		for _, n := range d.Running() {
			g := n.Group(d.top.Incarnation, 0)
			if g == nil || g.Log().NextOffset() < storage.Offset(len(d.want)) {
				return false
			}
		}
		return true
	})
	rig.Pass(2 * time.Minute) // the first round
	return d
}

// content returns the segments of the partition's log on a node, with their names.
func (d *repairCluster) content(id raftlog.NodeID) []string { return d.ReadFiles(id, d.Segments(id)) }

// equal reports whether the logs are identical.
func (d *repairCluster) equal() bool {
	one := d.content(1)
	return slices.Equal(one, d.content(2)) && slices.Equal(one, d.content(3))
}

// flipEvery flips one bit per distance bytes of a node's log.
func (d *repairCluster) flipEvery(id raftlog.NodeID, distance int64, rng *rand.Rand) (flips int) {
	for _, path := range d.Segments(id) {
		info, err := d.Disks[id].Stat(path)
		require.NoError(d.T, err)
		for at := rng.Int64N(distance); at < info.Size(); at += distance {
			require.NoError(d.T, d.Disks[id].Flip(path, at, uint(rng.IntN(8))))
			flips++
		}
	}
	return flips
}

// status returns the partition's status on a node.
func (d *repairCluster) status(id raftlog.NodeID) topic.PartitionStatus {
	all := d.Node(id).Topics.Status()
	require.Len(d.T, all, 1)
	return all[0]
}

// readHere reads and checks the partition from one node's replica, and returns the number of
// failed reads.
func (d *repairCluster) readHere(id raftlog.NodeID) (refused int) {
	g := d.Node(id).Group(d.top.Incarnation, 0)
	require.NotNil(d.T, g)
	at := 0
	for at < len(d.want) {
		read, err := g.Log().ReadAt(storage.Offset(at), 64<<10, nil)
		if err != nil {
			require.ErrorAs(d.T, err, new(*storage.DamageError))
			refused++
			at++
			continue
		}
		for _, f := range read.Frames {
			if f.Count == 0 {
				continue
			}
			require.EqualValues(d.T, 1, f.Count)
			require.Contains(d.T, string(f.Payload), d.want[f.BaseOffset])
			at = int(f.BaseOffset) + 1
		}
	}
	return refused
}

// One bit per 4 KiB is flipped in a leader's or follower's log. It is repaired from other
// replicas, and readers never see wrong data meanwhile.
//
// Property: S4
func TestDamageIsFoundAndRepaired(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 1, *damageMiB)
		rng := rand.New(rand.NewPCG(1, 1))
		for id := raftlog.NodeID(1); id <= 3; id++ {
			require.True(t, d.equal(), "node %v", id)
			flips := d.flipEvery(id, 4096, rng)
			t.Logf("node %v: %d bits", id, flips)
			require.Equal(t, d.want, d.Node(id).Dump("orders", 0), "from whoever has it")
			rig.Settle(t, "it is repaired", func() bool { return d.status(id).Damage == nil && d.equal() })
			require.Zero(t, d.readHere(id))
			d.telling.Lock()
			checked := d.told[id]
			d.telling.Unlock()
			require.NotEmpty(t, checked)
			require.Error(t, checked[0].Reason)
			require.NoError(t, checked[len(checked)-1].Reason)
			require.Positive(t, checked[len(checked)-1].Repaired)
		}
		_, err := rig.NewProducer(t, d.Node(1), topic.ProducerConfig{}).ProduceTo(t.Context(), "orders", 0, rig.Record("after"))
		require.NoError(t, err)
	})
}

// Periodic verification finds each kind of corruption in data that is never read.
//
// Property: S4
func TestVerificationFindsUnreadCorruption(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 2, 1)
		disk, paths := d.Disks[2], d.Segments(2)
		require.Greater(t, len(paths), 3)
		remove := func(path string) error {
			dir, err := disk.OpenDir(disk.PathDir(path))
			return errors.Join(err, disk.Remove(path), dir.Sync(), dir.Close())
		}
		for what, spoil := range map[string]func() error{
			"bits":     func() error { return errors.Join(disk.Flip(paths[0], 9000, 1), disk.Flip(paths[2], 1, 7)) },
			"a page":   func() error { return disk.ZeroPage(paths[1], 50_000) },
			"an end":   func() error { return disk.Truncate(paths[1], 77_777) },
			"a file":   func() error { return remove(paths[1]) },
			"the last": func() error { return disk.Flip(paths[len(paths)-1], 30_000, 3) },
		} {
			require.NoError(t, spoil(), what)
			rig.Pass(6 * time.Minute)
			rig.Settle(t, what+" is repaired", d.equal)
			require.NoError(t, d.status(2).Damage, what)
			require.Zero(t, d.readHere(2), what)
		}
	})
}

// One bit at a time is flipped, anywhere in any replica's log.
//
// Property: S4
func TestOneBitAtATime(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 6, *damageMiB)
		for k := range *damageFlips {
			rng := rand.New(rand.NewPCG(uint64(k), 6))
			id := raftlog.NodeID(1 + rng.IntN(3))
			paths := d.Segments(id)
			path := paths[rng.IntN(len(paths))]
			info, err := d.Disks[id].Stat(path)
			require.NoError(t, err)
			at, bit := rng.Int64N(info.Size()), uint(rng.IntN(8))
			require.NoError(t, d.Disks[id].Flip(path, at, bit))
			d.readHere(id)
			rig.Settle(t, fmt.Sprintf("bit %d of byte %d of %s on %v is repaired", bit, at, path, id), func() bool {
				rig.Pass(time.Minute)
				return d.equal()
			})
			require.NoError(t, d.status(id).Damage)
		}
	})
}

// While no replica can supply corrupt data, reads of it fail and the status reports it. The
// replica gives up leadership but still votes and acknowledges. It is repaired as soon as
// possible.
//
// Property: S4
func TestRepairWaitsForASource(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 3, 1)
		var cut sync.Map
		cut.Store("all", true)
		d.OnFlow(func(_, _ raftlog.NodeID, _ []byte) error {
			if _, is := cut.Load("all"); is {
				return errors.New("the stream broke")
			}
			return nil
		})
		leader := d.Leader("orders", 0)
		d.flipEvery(leader.ID, 4096, rand.New(rand.NewPCG(3, 3)))
		require.Equal(t, len(d.want), d.readHere(leader.ID))
		rig.Settle(t, "the leader hands over", func() bool { return d.Leader("orders", 0).ID != leader.ID })
		rig.Settle(t, "it is shown", func() bool { return d.status(leader.ID).Damage != nil })
		require.ErrorAs(t, d.status(leader.ID).Damage, new(*storage.DamageError))

		other := d.Leader("orders", 0)
		for id := raftlog.NodeID(1); id <= 3; id++ { // a quorum needs two of the three
			if id != leader.ID && id != other.ID {
				d.Isolate(id, true)
			}
		}
		p := rig.NewProducer(t, other, topic.ProducerConfig{})
		for i := range 20 {
			d.want = append(d.want, fmt.Sprint("damaged ", i))
			_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record(d.want[len(d.want)-1]))
			require.NoError(t, err)
		}
		require.Equal(t, other.ID, d.Leader("orders", 0).ID, "it does not lead")
		rig.Pass(time.Minute)
		require.Error(t, d.status(leader.ID).Damage)
		cut.Delete("all")
		rig.Settle(t, "it is repaired", func() bool { return d.status(leader.ID).Damage == nil })
		require.Zero(t, d.readHere(leader.ID))
		for id := raftlog.NodeID(1); id <= 3; id++ {
			d.Isolate(id, false)
		}
	})
}

// All replicas are corrupt, but every entry is intact on at least one.
//
// Property: S4
func TestReplicasRepairEachOther(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 4, 1)
		for k := range d.Segments(1) {
			for id := raftlog.NodeID(1); id <= 3; id++ {
				path := d.Segments(id)[k]
				info, err := d.Disks[id].Stat(path)
				require.NoError(t, err)
				for at := int64(0); at < info.Size(); at += 1 << 10 {
					if (at/(32<<10)+int64(id))%3 == 0 {
						require.NoError(t, d.Disks[id].Flip(path, at, 5))
					}
				}
			}
		}
		rig.Pass(6 * time.Minute)
		rig.Settle(t, "all is repaired", func() bool {
			for id := raftlog.NodeID(1); id <= 3; id++ {
				if d.status(id).Damage != nil {
					return false
				}
			}
			return d.equal()
		})
		require.Equal(t, d.want, d.Node(1).Dump("orders", 0))
		d.Crash(2, simfs.Strict)
		d.Start(2)
		rig.Settle(t, "it is durable", d.equal)
	})
}

// The end of a stopped node's log is corrupt, truncated or missing. After the restart it is
// repaired from the others and rejoins.
//
// Property: S4
func TestAReplicaThatCannotGoOnForDamageIsRepaired(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 5, 1)
		for what, spoil := range map[string]func(disk *simfs.FS, last string) error{
			"bits":   func(disk *simfs.FS, last string) error { return disk.Flip(last, 2_000, 3) },
			"an end": func(disk *simfs.FS, last string) error { return disk.Truncate(last, 1_001) },
			"a file": func(disk *simfs.FS, last string) error { return disk.Remove(last) },
		} {
			for d.Node(2).Group(d.top.Incarnation, 0) == nil {
				rig.Pass(100 * time.Millisecond)
			}
			d.Node(2).Host.Close(t.Context()) // checkpoint the applied state
			d.Crash(2, simfs.Kill)
			paths := d.Segments(2)
			require.NoError(t, spoil(d.Disks[2], paths[len(paths)-1]), what)
			d.Start(2)
			p := rig.NewProducer(t, d.Node(1), topic.ProducerConfig{})
			d.want = append(d.want, what)
			_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record(what))
			require.NoError(t, err)
			rig.Settle(t, what+" is repaired", func() bool {
				return d.Node(2).Group(d.top.Incarnation, 0) != nil && d.status(2).Err == nil && d.equal()
			})
			require.Zero(t, d.readHere(2))
			require.Positive(t, d.Node(2).Topics.Stats().Repaired, what)
		}
	})
}

// forge changes every record of a segment and fixes the checksums, simulating a diverged
// replica.
func (d *repairCluster) forge(id raftlog.NodeID, k int, bit byte) {
	t := d.T
	path := d.Segments(id)[k]
	f, err := d.Disks[id].OpenReadWrite(path, "")
	require.NoError(t, err)
	info, err := f.Stat()
	require.NoError(t, err)
	table := crc32.MakeTable(crc32.Castagnoli)
	for at := int64(0); at < info.Size(); {
		header := make([]byte, 52) // see package storage
		_, err = f.ReadAt(header, at)
		require.NoError(t, err)
		frame := make([]byte, 52+binary.LittleEndian.Uint32(header[44:]))
		_, err = f.ReadAt(frame, at)
		require.NoError(t, err)
		if len(frame) > 200 {
			frame[len(frame)-100] ^= bit
		}
		binary.LittleEndian.PutUint32(frame[48:], crc32.Checksum(frame[52:], table))
		binary.LittleEndian.PutUint32(frame, crc32.Checksum(frame[4:52], table))
		_, err = f.WriteAt(frame, at)
		require.NoError(t, err)
		at += int64(len(frame))
	}
	require.NoError(t, errors.Join(f.Sync(), f.Close()))
}

// A replica whose records differ despite valid checksums gets the segment from the other two.
// If all three differ, that is reported and nothing changes.
//
// Property: S4
func TestTheAuditRepairsTheOneThatDiffers(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 7, 4) // segments are larger than one repair request
		want := d.content(1)
		for id := raftlog.NodeID(1); id <= 3; id++ {
			d.forge(id, 1, 4)
			forged := d.content(id)[1][1:] // name and bytes
			require.False(t, d.equal())
			rig.Pass(11 * time.Minute) // each has verified twice
			rig.Settle(t, "it is what the others have", d.equal)
			require.True(t, slices.Equal(want, d.content(id)), "not the other way round")
			conflicts := d.Disks[id].PathJoin(d.Segments(id)[1], "../../../../conflicts")
			kept, err := d.Disks[id].List(conflicts)
			require.NoError(t, err)
			require.Len(t, kept, 1)
			require.True(t, strings.HasSuffix(d.ReadFiles(id, []string{conflicts + "/" + kept[0]})[0], forged), "the replaced segment is kept")
			require.NoError(t, d.status(id).Damage)
			require.Positive(t, d.Node(id).Topics.Stats().Repaired)
		}
		d.forge(1, 2, 1)
		d.forge(2, 2, 2)
		before := [][]string{d.content(1), d.content(2), d.content(3)}
		rig.Pass(11 * time.Minute)
		for id := raftlog.NodeID(1); id <= 3; id++ {
			require.ErrorContains(t, d.status(id).Damage, "no majority agrees")
			require.True(t, slices.Equal(before[id-1], d.content(id)), "nothing was changed")
		}
		d.forge(1, 2, 1)
		rig.Pass(21 * time.Minute)
		rig.Settle(t, "a majority agrees again", d.equal)
		for id := raftlog.NodeID(1); id <= 3; id++ {
			require.NoError(t, d.status(id).Damage)
		}
	})
}

// A corrupt replica must not copy from a single source, here a diverged leader with valid
// checksums. That would make the wrong data the majority.
//
// Property: S4
func TestRepairNeedsTwoAgreeingSources(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		d := newRepairCluster(t, 8, 1)
		want := d.content(1)
		leader := d.Leader("orders", 0).ID
		ill := leader%3 + 1
		d.forge(leader, 1, 4)
		require.NoError(t, d.Disks[ill].Flip(d.Segments(ill)[1], 2_000, 3))
		require.Equal(t, 1, d.readHere(ill))
		rig.Settle(t, "it is told", func() bool {
			damage := d.status(ill).Damage
			return damage != nil && strings.Contains(damage.Error(), "disagree")
		})
		rig.Pass(11 * time.Minute) // the audit finds which of them is wrong
		rig.Settle(t, "all have what was written", d.equal)
		require.True(t, slices.Equal(want, d.content(ill)))
		require.NoError(t, d.status(ill).Damage)
	})
}
