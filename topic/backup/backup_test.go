package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestChainRestoresEverything(t *testing.T) {
	longtest.SkipSlow(t)
	withSites(t, 1, 3, func(t *testing.T, source, target *site) {
		source.create("orders", stele.TopicConfig{Partitions: 3, MaxBatchBytes: 1 << 16, MaxRecordBytes: 1 << 12})
		source.create("table", stele.TopicConfig{Compact: true, TombstoneAge: time.Hour})
		source.create("dropped", stele.TopicConfig{})
		source.write("dropped", 0, keyed("a")...)
		source.write("orders", 0, keyed("abcde")...)
		source.write("orders", 1, keyed("abc")...)
		source.trim("orders", 0, 2) // inside a batch
		source.trim("orders", 1, 3) // everything
		var times []time.Time
		for _, keys := range []string{"ab", "xaby", "a", "ba"} {
			time.Sleep(time.Second)
			times = append(times, time.Now().Truncate(time.Millisecond))
			source.write("table", 0, keyed(keys)...)
			source.write("orders", 0, stele.Record{}, stele.Record{
				Key: []byte{}, Value: []byte{}, Timestamp: time.UnixMilli(-5),
				Headers: []stele.Header{{Key: "h"}, {Key: "h", Value: []byte{}}, {Value: []byte("v")}},
			})
		}
		source.compact("table")
		require.NoError(t, source.node().ResetGroup(source.ctx, "billing", "orders", stele.FromOffset(3), 0))
		full, cursor := source.backup("")

		source.ok(source.node().AddPartitions(source.ctx, "orders", 4))
		source.ok(source.node().SetRetention(source.ctx, "orders", stele.Retention{Age: time.Hour, Bytes: 1 << 30}))
		require.NoError(t, source.node().DeleteTopic(source.ctx, "dropped"))
		source.create("late", stele.TopicConfig{})
		source.write("late", 0, keyed("abc")...)
		source.trim("late", 0, 1)
		source.write("orders", 1, keyed("d")...)
		source.write("orders", 3, keyed("ef")...)
		source.trim("orders", 0, 4)
		source.write("table", 0, append(keyed("zzz"), stele.Record{Key: []byte("t")})...)
		source.compact("table")
		require.NoError(t, source.node().ResetGroup(source.ctx, "billing", "orders", stele.FromEnd(), 0, 3))
		require.NoError(t, source.node().ResetGroup(source.ctx, "billing", "table", stele.FromOffset(4)))
		first, cursor := source.backup(cursor)
		empty, _ := source.backup(cursor)
		require.Less(t, len(empty), 400)

		time.Sleep(time.Minute)
		require.NoError(t, target.restore(RestoreConfig{}, full, slices.Concat(first, empty)))
		for i := range 3 {
			target.Restart(i)
		}
		target.WaitReady()
		for target.Via = range 3 {
			require.Equal(t, []string{"late", "orders", "table"}, target.names())
			for _, name := range target.names() {
				require.Equal(t, source.content(name), target.content(name))
			}
		}
		require.Equal(t, []string{"orders/0=13", "orders/1=3", "orders/2=0", "orders/3=2", "table/0=4"}, target.groupOffsets("billing"))
		for i, at := range times {
			require.EqualValues(t, 5+2*i, target.offsetAt("orders", at))
			require.Equal(t, source.offsetAt("table", at), target.offsetAt("table", at))
		}

		// The restored topics are ordinary ones, also on a node that copies them.
		for _, s := range []*site{source, target} {
			s.write("table", 0, keyed("xq")...)
			s.compact("table")
		}
		require.Len(t, target.content("table"), 8)
		require.Equal(t, source.content("table")[:6], target.content("table")[:6])
		target.Wipe(2)
		target.Restart(2)
		target.WaitReady()
		time.Sleep(10 * time.Second)
		require.Equal(t, source.content("orders"), target.content("orders"))
	})
}

// Applying a restored compacted topic in order gives the state of the source, whenever
// compaction and backups happen.
func TestRandomCompactedChains(t *testing.T) {
	for seed := range longtest.Pick[uint64](1, 20) {
		withSites(t, 1, 1, func(t *testing.T, source, target *site) {
			random := rand.New(rand.NewPCG(seed, 0))
			source.create("table", stele.TopicConfig{Compact: true})
			var chain [][]byte
			var cursor Cursor
			for range 6 {
				for range random.IntN(6) {
					records := make([]stele.Record, 1+random.IntN(4))
					for i := range records {
						records[i] = stele.Record{Key: []byte{byte(random.IntN(8))}, Value: [][]byte{nil, {1}, {2}}[random.IntN(3)]}
					}
					source.write("table", 0, records...)
					if random.IntN(3) == 0 {
						source.compact("table")
					}
				}
				archive, next := source.backup(cursor)
				chain, cursor = append(chain, archive), next
			}
			require.NoError(t, target.restore(RestoreConfig{}, chain...))
			require.Subset(t, target.content("table"), source.content("table"), "seed %d", seed)
			source.compact("table")
			target.compact("table")
			require.Equal(t, source.content("table"), target.content("table"), "seed %d", seed)
		})
	}
}

func TestIncrementRefusesWhatItCannotContinue(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*site)
		want   error
	}{
		"recreated": {func(s *site) {
			require.NoError(s.t, s.node().DeleteTopic(s.ctx, "log"))
			s.create("log", stele.TopicConfig{})
		}, ErrRecreated},
		"deleted records": {func(s *site) { s.write("log", 0, keyed("bc")...); s.trim("log", 0, 2) }, ErrGap},
		"removed tombstone": {func(s *site) {
			s.write("table", 0, stele.Record{Key: []byte("a")}, keyed("b")[0])
			s.compact("table")
			time.Sleep(10 * time.Second)
		}, ErrGap},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				s := start(t, 1)
				s.create("log", stele.TopicConfig{})
				s.create("table", stele.TopicConfig{Compact: true, TombstoneAge: time.Second})
				s.write("log", 0, keyed("a")...)
				s.write("table", 0, keyed("a")...)
				_, cursor := s.backup("")
				c.change(s)
				_, err := Write(s.ctx, s.node(), io.Discard, Config{Since: cursor})
				require.ErrorIs(t, err, c.want)
				require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
				s.backup("")
			})
		})
	}
}

// recoverIf makes a node that starts the only survivor of a forced recovery.
func recoverIf(t *testing.T, recovering *bool) func(*stele.Config) {
	return func(c *stele.Config) {
		if *recovering {
			testcluster.RecoverDir(t, *c)
		}
	}
}

func TestIncrementAfterForcedRecovery(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		recovering := false
		s := start(t, 3, recoverIf(t, &recovering))
		s.create("log", stele.TopicConfig{})
		s.write("log", 0, keyed("a")...)
		_, early := s.backup("")
		time.Sleep(time.Second)
		s.Kill(2)
		s.write("log", 0, keyed("b")...)
		_, late := s.backup(early)
		s.Kill(0)
		s.Kill(1)
		recovering, s.Via = true, 2
		s.Restart(2)
		s.WaitReady()
		s.write("log", 0, keyed("xyz")...)
		_, err := Write(s.ctx, s.node(), io.Discard, Config{Since: late})
		require.ErrorIs(t, err, ErrGap)
		_, next := s.backup(early)
		s.backup(next)
	})
}

func TestBrokenChains(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		source.create("log", stele.TopicConfig{})
		var a [3][]byte
		var cursor Cursor
		for i := range a {
			source.write("log", 0, keyed("a")...)
			a[i], cursor = source.backup(cursor)
		}
		other, _ := source.backup("")
		quiet, _ := source.backup(cursor) // starts at the offset where other ends, but continues a[2]
		for i, chain := range [][][]byte{{a[1]}, {a[1], a[0]}, {a[0], a[2]}, {a[0], a[2], a[1]}, {a[0], a[1], a[1]}, {a[0], a[0]}, {other, a[1]}, {other, quiet}} {
			require.ErrorIs(t, target.restore(RestoreConfig{}, chain...), ErrChain, i)
			require.Empty(t, target.names())
		}
		require.ErrorIs(t, target.restore(RestoreConfig{}, a[0], nil), ErrCorrupt)
		require.NoError(t, target.restore(RestoreConfig{}, a[:]...))
		require.ErrorIs(t, target.restore(RestoreConfig{}, a[:]...), stele.ErrTopicExists)
		require.Equal(t, source.content("log"), target.content("log"))
	})
}

func TestRestoreOptions(t *testing.T) {
	withSites(t, 2, 1, func(t *testing.T, source, target *site) {
		source.create("log", stele.TopicConfig{Replicas: 2, Retention: stele.Retention{Age: 20 * time.Second}})
		source.create("other", stele.TopicConfig{})
		source.write("log", 0, keyed("ab")...)
		time.Sleep(15 * time.Second)
		source.write("log", 0, keyed("c")...)
		require.NoError(t, source.node().ResetGroup(source.ctx, "g", "log", stele.FromOffset(1)))
		archive, _ := source.backup("")
		time.Sleep(7 * time.Second)

		invalid := new(*stele.InvalidError)
		require.ErrorAs(t, target.restore(RestoreConfig{}, archive), invalid, "too few nodes")
		require.ErrorAs(t, target.restore(RestoreConfig{Replicas: 1, Rename: map[string]string{"log": "Other"}}, archive), invalid)
		require.ErrorAs(t, target.restore(RestoreConfig{Replicas: 1, Rename: map[string]string{"log": "+log"}}, archive), invalid)
		require.ErrorAs(t, target.restore(RestoreConfig{}), invalid)
		require.ErrorIs(t, target.restore(RestoreConfig{Topics: []string{"other", "typo"}}, archive), stele.ErrTopicNotFound)
		require.Empty(t, target.names())

		require.NoError(t, target.restore(RestoreConfig{Topics: []string{"log"}, Replicas: 1}, archive))
		kept := RestoreConfig{Topics: []string{"log"}, Rename: map[string]string{"log": "kept"}, Replicas: 1, NoRetention: true, NoGroups: true}
		s, err := Restore(target.ctx, target.node(), kept, bytes.NewReader(archive))
		require.NoError(t, err)
		require.Equal(t, []string{"kept"}, s.Topics)
		require.Equal(t, []string{"kept", "log"}, target.names())
		require.Equal(t, []string{"log/0=1"}, target.groupOffsets("g"))
		time.Sleep(5 * time.Second)
		require.Len(t, target.content("kept")[1:], 3)
		require.Len(t, target.content("log")[1:], 1, "age counts from the first append")

		s, err = Write(source.ctx, source.node(), io.Discard, Config{Topics: []string{"other"}})
		require.NoError(t, err)
		require.Equal(t, []string{"other"}, s.Topics)
		_, err = Write(source.ctx, source.node(), io.Discard, Config{Since: s.Cursor[1:]})
		require.ErrorAs(t, err, invalid)
	})
}

type failingWriter struct{ err error }

func (w failingWriter) Write([]byte) (int, error) { return 0, w.err }

func TestFailures(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := start(t, 3)
		s.create("log", stele.TopicConfig{Replicas: 1})
		archive, _ := s.backup("")
		broken := errors.New("broken")
		_, err := Write(s.ctx, s.node(), failingWriter{broken}, Config{})
		require.ErrorIs(t, err, broken)
		renamed := RestoreConfig{Rename: map[string]string{"log": "copy"}}
		_, err = Restore(s.ctx, s.node(), renamed, io.MultiReader(bytes.NewReader(archive), iotest.ErrReader(broken)))
		require.ErrorIs(t, err, broken)
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))

		holder := s.Leader("log", 0)
		s.Kill(holder)
		s.Via = (holder + 1) % 3
		_, err = Write(s.ctx, s.node(), io.Discard, Config{})
		require.ErrorContains(t, err, "log/0")
		require.ErrorContains(t, err, "no progress for 1m0s")
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))
	})
}

// largeArchive returns an archive of three frames of batches, and its topic's content.
func largeArchive(source *site) ([]byte, []string) {
	source.create("log", stele.TopicConfig{})
	for _, r := range large(7) {
		source.write("log", 0, r)
	}
	source.trim("log", 0, 1)
	source.write("log", 0, keyed("a")...)
	archive, _ := source.backup("")
	return archive, source.content("log")
}

func TestCrashOfRestoringNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		archive, want := largeArchive(start(t, 1))
		var mu sync.Mutex
		var events []string
		note := func(what string) func(stele.Topic) {
			return func(t stele.Topic) { mu.Lock(); defer mu.Unlock(); events = append(events, what+" "+t.Name) }
		}
		target := start(t, 3, func(c *stele.Config) {
			if c.Name == "node-1" {
				c.Events = stele.Events{TopicCreated: note("created"), TopicDeleted: note("deleted")}
			}
		})
		crash := func() {
			r := &trigger{Buffer: *bytes.NewBuffer(archive), after: len(archive) * 3 / 4, f: func() { time.Sleep(time.Second); target.Kill(0) }}
			_, err := Restore(target.ctx, target.Node(0), RestoreConfig{}, r)
			require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err), err)
			target.Restart(0)
			target.WaitReady()
			for target.Via = range 3 {
				require.Empty(t, target.names())
				_, err = target.node().NewReader(target.ctx, stele.TopicPartition{Topic: "log"}, stele.FromStart())
				require.ErrorIs(t, err, stele.ErrTopicNotFound)
			}
			_, err = target.node().CreateTopic(target.ctx, "log", stele.TopicConfig{})
			require.ErrorContains(t, err, "unfinished restore")
		}
		crash()
		require.NoError(t, target.node().DeleteTopic(target.ctx, "log"))
		require.ErrorIs(t, target.node().DeleteTopic(target.ctx, "log"), stele.ErrTopicNotFound)
		crash()
		require.NoError(t, target.restore(RestoreConfig{}, archive))
		require.Equal(t, want, target.content("log"))
		time.Sleep(5 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		require.Equal(t, []string{"created log"}, events)
	})
}

func TestRestoreSurvivesLeaderCrash(t *testing.T) {
	withSites(t, 1, 3, func(t *testing.T, source, target *site) {
		archive, want := largeArchive(source)
		killed := -1
		for i := 0; killed < 0; i++ { // until another node than the restoring one leads
			name := fmt.Sprint("copy", i)
			r := &trigger{Buffer: *bytes.NewBuffer(archive), after: len(archive) * 3 / 4, f: func() {
				time.Sleep(time.Second)
				for n := 1; n < 3; n++ {
					if slices.ContainsFunc(target.Node(n).Status().Partitions, func(p stele.PartitionStatus) bool { return p.Topic == name && p.Role.IsLeader() }) {
						target.Kill(n)
						killed = n
					}
				}
			}}
			target.ok(Restore(target.ctx, target.node(), RestoreConfig{Rename: map[string]string{"log": name}}, r))
			require.Equal(t, want, target.content(name))
		}
	})
}

func TestLaterRestoreWins(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		archive, want := largeArchive(source)
		r := &trigger{Buffer: *bytes.NewBuffer(archive), after: len(archive) / 2, f: func() {
			require.NoError(t, target.restore(RestoreConfig{}, archive))
		}}
		_, err := Restore(target.ctx, target.node(), RestoreConfig{}, r)
		require.ErrorIs(t, err, stele.ErrTopicDeleted)
		require.Equal(t, want, target.content("log"))
	})
}
