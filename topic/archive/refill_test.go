package archive

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A victim deletes the topic "t" before one of the reads that copy it.
type victim struct {
	*site
	reads atomic.Int64 // that are left; the deletion precedes the last
}

// withVictim archives a cluster whose topic "t" has been filled, and calls test after the first point.
func withVictim(t *testing.T, cfg Config, fill func(*site), test func(*victim), configure ...func(*stele.Config)) {
	virtual.Test(t, func(t *testing.T) {
		v := new(victim)
		v.site = newSite(feature.Start(t, 1, append(configure, beforeReads(v.read))...), new(bucket.Memory), cfg)
		v.Create("other", stele.TopicConfig{})
		fill(v.site)
		v.archive(0, v.Node(0))
		v.sync()
		test(v)
	})
}

func (v *victim) read(name string) {
	if name == "t" && v.reads.Add(-1) == 0 {
		assert.NoError(v, v.Current().DeleteTopic(v.Ctx, "t", stele.WithGrace(0)))
		time.Sleep(time.Millisecond) // the replica closes in the background, and would serve this read until then
	}
}

// deleteAtRead arms the deletion, and gives the archive a reason for its next base.
func (v *victim) deleteAtRead(n int64) {
	v.reads.Store(n)
	v.Write("other", 0, feature.Words("x")...)
}

// firstBase waits for the first base, and returns the query for its point.
func (v *victim) firstBase() Query {
	v.Helper()
	v.Until("there is a base", func() bool { return len(v.store.Keys("/bases/")) > 0 })
	_, name, _ := strings.Cut(v.store.Keys("/bases/")[0], "/bases/")
	n, _ := parseNumber(name)
	return Query{Number: n}
}

func (s *site) stores(text string) bool {
	for _, key := range s.store.Keys("") {
		if data, _ := s.store.Get(s.Ctx, key); strings.Contains(string(data), text) { // it may have been deleted since
			return true
		}
	}
	return false
}

// writeLarge writes eight keys, which a backup copies in several reads.
func writeLarge(s *site) {
	for i, r := range large(8) {
		r.Key = []byte{byte(i)}
		s.Write("t", 0, r)
	}
}

func TestABaseTakesADeletedTopicFromTheArchive(t *testing.T) {
	for name, c := range map[string]struct {
		config stele.TopicConfig
		read   int64
	}{
		"before its copy":            {read: 1},
		"during its copy":            {read: 2},
		"compacted, before its copy": {stele.TopicConfig{Compact: true}, 1},
		"compacted, during its copy": {stele.TopicConfig{Compact: true}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withVictim(t, brief, func(s *site) {
				s.Create("t", c.config)
				writeLarge(s)
			}, func(v *victim) {
				v.Write("t", 0, feature.Keyed("last")...) // in an increment
				v.sync()

				v.deleteAtRead(c.read)
				base := v.firstBase()
				require.LessOrEqual(t, v.reads.Load(), int64(0), "the topic was deleted")
				require.Equal(t, strings.Repeat("large ", 8)+"last", v.restored(base, "t"))
				require.Empty(t, v.status().Upkeep)
				v.verify()
			})
		})
	}
}

func TestAYoungTopicNeedsOnlyTheLastPoints(t *testing.T) {
	withVictim(t, brief, func(*site) {}, func(v *victim) {
		v.Create("t", stele.TopicConfig{})
		v.put("a b")
		v.sync()

		v.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("get", "/points/00000000000000000001") && v.reads.Load() <= 0 && len(v.store.Keys("/bases/")) == 0 {
				return bucket.ErrDown
			}
			return do()
		})
		v.deleteAtRead(1)
		require.Equal(t, "a b", v.restored(v.firstBase(), "t"))
	})
}

// A base must fail rather than lack records. The next one does not have the topic.
func TestABaseFailsIfTheArchiveLacksTheDeletedTopic(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	withVictim(t, Config{Every: 20 * time.Second, Keep: time.Minute}, func(s *site) {
		s.Create("t", stele.TopicConfig{})
		s.put("a b")
	}, func(v *victim) {
		v.put("c")
		v.sync()
		v.deleteAtRead(1)
		v.store.Change(v.store.Keys("/points/")[0], remove)

		v.Until("the base fails", func() bool { return strings.Contains(v.status().Upkeep, "the archive cannot supply") })
		require.Zero(t, v.bases())

		v.Until("the next one succeeds", func() bool { return v.status().Upkeep == "" })
		require.Equal(t, "x", v.restored(Query{}, "other"))
		require.Equal(t, 1, logs.FilterMessageSnippet("keeps growing").Len(), "an attempt is logged once")
	}, func(c *stele.Config) { c.Logger = zap.New(core) })
}

// The base inherits a value that compaction has removed from the cluster, so the next base must not wait for Keep.
func TestAValueThatABaseInheritsIsErasedInTime(t *testing.T) {
	cfg := Config{Every: 5 * time.Second, Keep: 4 * time.Minute}
	withVictim(t, cfg, func(s *site) {
		s.Create("t", stele.TopicConfig{Compact: true})
		for _, value := range []string{"the secret", "its successor"} {
			s.Write("t", 0, stele.Record{Key: []byte("k"), Value: []byte(value)})
		}
	}, func(v *victim) {
		require.NoError(t, v.Node(0).CompactTopic(v.Ctx, "t"))
		erased := time.Now()

		v.deleteAtRead(1)
		require.Equal(t, "the secret its successor", v.scanned(v.firstBase(), "t"))

		// Twice Keep, the grace period and the wait for a pass.
		time.Sleep(time.Until(erased.Add(3*cfg.Keep + cfg.Keep/2)))
		require.False(t, v.stores("the secret"))
		require.LessOrEqual(t, v.bases(), 3, "only one base comes early")
	}, func(c *stele.Config) { c.EraseWithin = time.Hour })
}

func TestErasureIsLateIfNoBaseFinishes(t *testing.T) {
	longtest.Skip(t)
	run(t, 1, Config{Every: 10 * time.Minute, Keep: time.Hour}, func(s *site) {
		s.Allow(48 * time.Hour)
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("create", "/bases/") {
				return bucket.ErrDown
			}
			return do()
		})

		time.Sleep(24 * time.Hour)
		require.Empty(t, s.lateErasure())

		time.Sleep(70 * time.Minute)
		require.Contains(t, s.lateErasure(), "full backup is over a day late")

		s.store.SetFault(nil)
		time.Sleep(100 * time.Minute)
		require.Empty(t, s.lateErasure())
	}, func(c *stele.Config) { c.EraseWithin = time.Hour })
}
