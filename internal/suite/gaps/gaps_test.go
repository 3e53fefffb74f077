//go:build integration

package gaps

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
)

var (
	seeds     = flag.Int("seeds", longtest.Pick(80, 500), "number of seeds")
	firstSeed = flag.Int("seeds.from", 1, "first seed")
)

func TestMain(m *testing.M) { testmain.Run(m) }

const (
	input        = "in"
	output       = "out" // of Transform, or the child topic
	segmentBytes = 64 << 10
)

// A world is the cluster of one seed, its reader, and the model of what that reader is owed.
type world struct {
	*feature.Fixture
	*ledger
	rand   *rand.Rand
	way    way
	reader reader

	compacted  bool
	canRecover bool // it has three nodes
	recovering bool
	story      []string
}

func TestEveryRecordArrivesOrTheUserIsTold(t *testing.T) {
	runSeeds(t, *seeds, ways, func(w *world) { w.judge(w.play()) })
}

// runSeeds calls test with the worlds of n seeds, which take the ways in turn.
func runSeeds(t *testing.T, n int, ways []way, test func(*world)) {
	for seed := *firstSeed; seed < *firstSeed+n; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				w := newWorld(t, seed, ways[seed%len(ways)])
				defer func() {
					if t.Failed() {
						t.Log(strings.Join(w.story, "\n"))
					}
				}()

				test(w)
			})
		})
	}
}

func newWorld(t *testing.T, seed int, way way) *world {
	w := &world{
		rand: rand.New(rand.NewPCG(uint64(seed), 0)),
		way:  way,
	}
	w.compacted = !way.holds && !way.firstPass && w.chance(3)
	w.canRecover = !w.compacted && w.chance(6)

	nodes := 1
	if w.canRecover {
		nodes = 3
	}
	w.Fixture = feature.Start(t, nodes, func(cfg *stele.Config) {
		cfg.SegmentBytes = segmentBytes
		if w.recovering {
			testcluster.RecoverDir(t, *cfg)
		}
	})
	w.Allow(time.Hour)

	partitions := 1 + w.rand.IntN(3)
	w.ledger = newLedger(partitions)
	w.Create(input, stele.TopicConfig{Partitions: uint32(partitions), Compact: w.compacted})
	w.note("%s of %d partitions on %d nodes; compacted: %t", w.way.name, partitions, nodes, w.compacted)
	return w
}

func (w *world) note(format string, args ...any) {
	w.story = append(w.story, fmt.Sprintf(format, args...))
}

// chance returns true once in n calls.
func (w *world) chance(n int) bool { return w.rand.IntN(n) == 0 }

// play runs the story until it ends or the user is told of a gap, and returns what the user was told.
func (w *world) play() (told error) {
	// The topic has a past, which the reader is not owed.
	for range w.rand.IntN(3) {
		w.write()
		if w.chance(2) {
			w.remove(w.rand.IntN(len(w.log)))
		}
	}

	w.reader = w.way.open(w)
	defer w.reader.stop()

	for range 1 + w.rand.IntN(3) {
		limit := []int{0, 0, 1, 3, everything}[w.rand.IntN(5)]
		w.note("read up to %d records", limit)
		if err := w.reader.read(limit); err != nil {
			return err
		}

		w.reader.rest()
		for range 1 + w.rand.IntN(2) {
			if err := w.disturb(); err != nil {
				return err
			}
		}
	}

	w.note("read everything")
	return w.reader.read(everything)
}

// judge checks the rule in both directions.
func (w *world) judge(told error) {
	w.note("told: %v", told)
	_, outOfRange := errors.AsType[*stele.OutOfRangeError](told)
	_, stale := errors.AsType[*stele.StaleCursorError](told)

	switch {
	case told == nil && w.compacted:
		require.Equal(w, w.state(), w.copied, "the reader's copy differs, and the user was not told")
	case told == nil:
		require.Empty(w, w.missing(), "records were skipped, and the user was not told")
	case outOfRange, errors.Is(told, errCounted):
		require.True(w, w.missedRecord(w.offsets()), "the user was told of a gap, but no record was missed")
	case errors.Is(told, stele.ErrMissedDelete):
		require.True(w, w.missedTombstone(), "the user was told of a gap, but no tombstone was missed")
	case stale:
		require.True(w, w.restored, "the cursor was refused, but its topic is the same")
	default:
		require.NoError(w, told)
	}
}

func (w *world) offsets() []stele.OffsetRange {
	ranges, err := w.Current().Offsets(w.Ctx, input)
	require.NoError(w, err)
	return ranges
}

// disturb draws one event. An event may itself tell the user of a gap.
func (w *world) disturb() (told error) {
	p := w.rand.IntN(len(w.log))

	switch n := w.rand.IntN(12); {
	case n < 2:
		w.write()
		return nil
	case n < 4 && !w.compacted:
		p = w.addPartition()
	case n < 7 && w.way.seeks:
		w.seek(p)
	case n >= 9 && w.canRecover:
		return w.recover()
	case n == 11 && !w.missedTombstone(): // a backup does not record that; see backup.Restore
		if err := w.restore(); err != nil {
			return err
		}
	}

	// A gap in one partition would hide those in others, so each event concerns only one.
	if !w.chance(4) {
		w.writeTo(p)
	}
	if !w.chance(4) {
		w.remove(p)
	}
	return nil
}

// write appends a few records to each partition.
func (w *world) write() {
	for p := range w.log {
		w.writeTo(p)
	}
}

func (w *world) writeTo(p int) {
	// A size limit removes only whole segments.
	size := 1
	if w.way.holds {
		size = segmentBytes / 2
	}

	n := 2 + w.rand.IntN(3)
	for range n {
		key := fmt.Sprint("k", w.lastID+1)
		tombstone := false
		if old := w.log[p]; w.compacted && len(old) > 0 && w.chance(2) {
			key = old[w.rand.IntN(len(old))].key
			tombstone = !w.chance(4)
		}
		w.Write(input, uint32(p), w.append(p, key, size, tombstone))
	}
	w.note("write to partition %d: %v", p, w.log[p][len(w.log[p])-n:])
}

// remove draws one of the ways in which partition p, or the whole topic, loses records.
func (w *world) remove(p int) {
	node := w.Current()
	retain := func(r stele.Retention) {
		w.note("retention %+v", r)
		w.OK(node.SetRetention(w.Ctx, input, r))
		virtual.Sleep(15 * time.Second)
		w.OK(node.SetRetention(w.Ctx, input, stele.Retention{}))
		virtual.Sleep(time.Second) // for a removal in flight
	}

	switch {
	case w.compacted:
		w.expireTombstones()
	case w.way.holds && w.chance(2):
		retain(stele.Retention{Bytes: 1})
	case w.chance(3):
		retain(stele.Retention{Age: time.Second})
	default:
		w.deleteRecords(p, stele.Offset(w.rand.IntN(len(w.log[p])+1)))
	}
}

func (w *world) deleteRecords(p int, before stele.Offset) {
	err := w.Current().DeleteRecords(w.Ctx, stele.TopicPartition{Topic: input, Partition: uint32(p)}, before)
	w.note("delete partition %d before %d: %v", p, before, err)
	if !errors.Is(err, stele.ErrRecordsHeld) {
		require.NoError(w, err)
	}
	virtual.Sleep(time.Second) // for the followers
}

func (w *world) expireTombstones() {
	keepFor := func(age time.Duration) {
		w.OK(w.Current().UpdateTopic(w.Ctx, input, func(c *stele.TopicConfig) { c.TombstoneAge = age }))
	}

	w.note("expire tombstones")
	keepFor(time.Second)
	virtual.Sleep(15 * time.Second)
	keepFor(24 * time.Hour)
	virtual.Sleep(time.Second)
	w.markExpired()
}

func (w *world) addPartition() (index int) {
	w.note("add a partition")
	w.log = append(w.log, nil)
	w.OK(w.Current().AddPartitions(w.Ctx, input, uint32(len(w.log))))
	return len(w.log) - 1
}

// seek moves the group in one partition.
func (w *world) seek(p int) {
	bounds := w.offsets()[p]
	at := bounds.Start + stele.Offset(w.rand.Int64N(int64(bounds.End-bounds.Start)+1))
	to := stele.FromOffset(at)

	switch next := w.next(p); {
	case w.chance(4):
		at = bounds.Start
		to = stele.FromStart()
	case w.chance(2) && next >= bounds.Start && next < bounds.End: // as "stele group skip" does
		at = next + 1
		to = stele.FromOffset(at)
	}

	w.note("seek partition %d to %d; FromStart: %t", p, at, to == stele.FromStart())
	require.NoError(w, w.Current().SeekGroup(w.Ctx, groupName, input, to, uint32(p)))
	w.moveTo(p, at, to == stele.FromStart() && at > 0) // a complete partition is promised whole
	virtual.Sleep(time.Second)                         // a running consumer learns of it
}

// restore replaces the topic with its backup.
func (w *world) restore() (told error) {
	w.note("restore")
	w.reader.stop()
	virtual.Sleep(2 * time.Second)

	topics := []string{input}
	if w.way.name == "child topic" {
		topics = append(topics, output)
	}

	var file bytes.Buffer
	w.OK(backup.Write(w.Ctx, w.Current(), &file, backup.Config{Topics: topics}))
	for _, name := range topics {
		require.NoError(w, w.Current().DeleteTopic(w.Ctx, name))
	}

	summary, err := backup.Restore(w.Ctx, w.Current(), backup.RestoreConfig{}, &file)
	require.NoError(w, err)
	w.restored = true
	for p := range w.log {
		if w.excuses(p) {
			w.excuseAll(p)
		}
	}

	if summary.Skipped > 0 {
		return fmt.Errorf("the restore skipped %d records: %w", summary.Skipped, errCounted)
	}
	return nil
}

// recover loses records that the reader may have read, in a forced recovery from a stale node. Later
// records reuse their offsets.
func (w *world) recover() (told error) {
	w.note("node 0 stops")
	w.canRecover = false
	w.reader.stop()
	virtual.Sleep(2 * time.Second)
	before := w.clone()

	w.Stop(0)
	w.Via = 1
	w.write()
	if err := w.reader.read(everything); err != nil {
		return err
	}
	w.reader.stop()

	w.note("forced recovery from node 0")
	w.Kill(1)
	w.Kill(2)
	w.recovering = true
	w.Restart(0)
	w.WaitReady(0)
	w.Via = 0
	w.rollBack(before, w.way.inCluster)

	w.OK(w.Current().SetReplicas(w.Ctx, input, 1))
	if w.way.name == "child topic" {
		w.OK(w.Current().SetReplicas(w.Ctx, output, 1))
	}
	w.write()
	return nil
}
