package archive

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/backup"
)

// unsteady is the fault of a store that needs 80 s for a part, and is down for a time at the end of every 165 s.
func unsteady(outage time.Duration, parts *atomic.Int32) bucket.Fault {
	began := time.Now()
	down := func() bool { return time.Since(began)%(165*time.Second) >= 165*time.Second-outage }
	return func(ctx context.Context, r bucket.Request, do func() error) error {
		for n := 0; n < 80 && r.Is("create", "-parts/") && !down() && ctx.Err() == nil; n++ {
			_ = clock.Sleep(ctx, time.Second, nil) // the loop checks ctx
		}
		if down() || ctx.Err() != nil {
			return bucket.ErrDown
		}
		if r.Is("create", "-parts/") {
			parts.Add(1)
		}
		return do()
	}
}

// fill writes five parts to "t", which are stored two at a time.
func (s *site) fill() {
	records := large(8)
	for range 12 {
		s.Write("t", 0, records...)
	}
}

func TestFirstBackupOutlastsOutages(t *testing.T) {
	longtest.Skip(t)
	for _, outage := range []time.Duration{10 * time.Second, 50 * time.Second} {
		feature.Run(t, 2, func(f *feature.Fixture) {
			s := newSite(f, new(bucket.Memory), Config{})
			s.Create("t", stele.TopicConfig{Replicas: 1})
			s.fill()
			var parts atomic.Int32
			s.store.SetFault(unsteady(outage, &parts))
			s.archive(0, s.Node(0))
			s.archive(1, s.Node(1))
			require.NoError(s, Sync(s.Within(8*time.Minute), s.Current()))
			require.EqualValues(s, 5, parts.Load(), "no part is stored twice")
			s.store.SetFault(nil)
			s.verify()
		})
	}
}

func TestBaseOutlastsOutages(t *testing.T) {
	longtest.Skip(t)
	run(t, 2, Config{Keep: time.Minute}, func(s *site) {
		s.fill()
		s.sync()
		var parts atomic.Int32
		s.store.SetFault(unsteady(50*time.Second, &parts))
		s.Allow(10 * time.Minute)
		for len(s.store.Keys("/bases/")) == 0 {
			s.busy(10 * time.Second) // so that points fail meanwhile
		}
		require.EqualValues(s, 5, parts.Load(), "no part is stored twice")
	})
}

func TestWriterThatDiesInAnOutageIsReplacedAtItsEnd(t *testing.T) {
	run(t, 3, Config{}, func(s *site) {
		writer := s.writer()
		s.Via = (writer + 1) % 3
		s.store.SetFault(bucket.Down)
		s.put("a")
		time.Sleep(time.Minute)
		s.Kill(writer)
		s.store.SetFault(nil)
		time.Sleep(15 * time.Second)
		require.Equal(s, "a", s.scanned(Query{}, "t"))
	})
}

func TestFailedFirstBackupsLeaveNoParts(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		s := newSite(f, new(bucket.Memory), Config{})
		s.Create("t", stele.TopicConfig{})
		s.Write("t", 0, large(3)...)
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if err := do(); !r.Is("create", "-parts/") {
				return err
			}
			return bucket.ErrDown
		})
		for range 3 {
			s.archive(0, s.Node(0))
			time.Sleep(time.Second)
			s.archivers[0].Close()
		}
		require.Len(s, s.store.Keys("point-parts"), 1)
	})
}

func TestRestoredClusterIsUnprotectedUntilItsFirstPoint(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.Kill(0)
		s = newSite(feature.Start(s.TB, 1), s.store, Config{})
		require.NoError(s, RestoreOnce(s.Ctx, s.Current(), s.store, Query{}, backup.RestoreConfig{}))
		arrived, release := s.delay("create", "/points/")
		s.archive(0, s.Node(0))
		<-arrived
		unprotected := s.listed("archive_unprotected")
		release()
		require.Len(s, unprotected, 1)
		s.sync()
		require.Empty(s, s.listed("archive_unprotected"))
	})
}

func TestLastRecordsAreArchivedBeforeTheyAreDropped(t *testing.T) {
	for name, drop := range map[string]func(*site, *stele.Node) error{
		"delete": func(s *site, n *stele.Node) error { return n.DeleteTopic(s.Ctx, "t", stele.WithGrace(0)) },
		"retire": func(s *site, n *stele.Node) error { return n.DeleteTopic(s.Ctx, "t", stele.WithGrace(time.Hour)) },
		"limit": func(s *site, n *stele.Node) error {
			return feature.ErrOf(n.SetRetention(s.Ctx, "t", stele.Retention{Bytes: 1 << 20}))
		},
		"update": func(s *site, n *stele.Node) error {
			return feature.ErrOf(n.UpdateTopic(s.Ctx, "t", func(c *stele.TopicConfig) { c.Retention.Bytes = 1 << 20 }))
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, client := range []bool{false, true} {
				run(t, 1, Config{Every: time.Hour}, func(s *site) {
					node := s.Current()
					if client {
						node = s.Connect()
					}
					s.put("a b")
					require.NoError(s, drop(s, node))
					require.Equal(s, "a b", s.scanned(Query{}, "t"), "client: %v", client)
				})
			}
		})
	}
}

func TestClientThatMayDeleteGetsAPointDespiteADeadMember(t *testing.T) {
	rules, err := auth.ParseRules("client-0 t delete")
	require.NoError(t, err)
	run(t, 3, Config{Every: time.Hour}, func(s *site) {
		client := s.Connect()
		s.Via = s.writer()
		s.Kill((s.Via + 1) % 3)
		s.put("a b")
		time.Sleep(5 * time.Second)
		require.NoError(s, client.DeleteTopic(s.Ctx, "t", stele.WithGrace(0)))
		require.Equal(s, "a b", s.scanned(Query{}, "t"))
	}, func(c *stele.Config) { c.Authorize = rules.Authorize })
}

func TestDeleteTopicNeverFailsBecauseOfTheArchive(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	run(t, 1, Config{}, func(s *site) {
		took := func(ctx context.Context, node *stele.Node) time.Duration {
			s.Create("old", stele.TopicConfig{})
			s.Write("old", 0, feature.Words("a")...)
			began := time.Now()
			require.NoError(s, node.DeleteTopic(ctx, "old", stele.WithGrace(0)))
			return time.Since(began)
		}
		s.store.SetFault(bucket.Down)
		require.InDelta(s, 5, took(s.Ctx, s.Current()).Seconds(), 2)
		require.Equal(s, 1, logs.FilterMessageSnippet("last records").Len())
		require.Less(s, took(s.Ctx, s.Connect()), 6*time.Second)
		require.Less(s, took(s.Within(3*time.Second), s.Current()), 2*time.Second)

		time.Sleep(2 * time.Minute)
		before := logs.FilterMessageSnippet("last records").Len()
		require.Less(s, took(s.Ctx, s.Current()), time.Second, "an archive that is behind delays nothing")
		require.Equal(s, before+1, logs.FilterMessageSnippet("last records").Len())
	}, func(c *stele.Config) { c.Logger = zap.New(core) })
}
