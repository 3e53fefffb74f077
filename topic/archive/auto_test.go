package archive

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
)

// newCluster starts an empty cluster with a name, which does not archive yet.
func newCluster(t testing.TB, name string, nodes int, store *bucket.Memory) *site {
	return newSite(feature.Start(t, nodes, func(c *stele.Config) { c.Cluster = name }), store, Config{})
}

// auto starts every node as a service with -restore-archive auto does.
func (s *site) auto() error {
	var nodes errgroup.Group
	for i := range s.Len() {
		nodes.Go(func() error { return RestoreAuto(s.Ctx, s.Node(i), s.store, backup.RestoreConfig{}) })
	}
	if err := nodes.Wait(); err != nil {
		return err
	}
	for i := range s.Len() {
		s.archive(i, s.Node(i))
	}
	s.OK(s.Current().EnsureTopic(s.Ctx, "t", stele.TopicConfig{}))
	return nil
}

// openShop calls test with a cluster "shop" that has started empty under auto, and has archived "a".
func openShop(t *testing.T, nodes int, test func(*site)) {
	virtual.Test(t, func(t *testing.T) {
		s := newCluster(t, "shop", nodes, new(bucket.Memory))
		require.NoError(t, Init(s.Ctx, s.store, "shop"))
		require.NoError(t, s.auto())
		s.save("a")
		test(s)
	})
}

// replaced kills a cluster, and returns an empty one of its name.
func (s *site) replaced() *site {
	name := s.Current().Internals().Status().Cluster
	for i := range s.Len() {
		s.Kill(i)
	}
	time.Sleep(time.Second)
	return newCluster(s.TB, name, s.Len(), s.store)
}

func (s *site) removeKeys(text string) {
	for _, key := range s.store.Keys(text) {
		s.store.Change(key, remove)
	}
}

func TestAutoIsRightFromTheFirstDay(t *testing.T) {
	openShop(t, 3, func(s *site) {
		for _, word := range []string{"b", "c"} {
			s = s.replaced()
			require.NoError(s, s.auto())
			s.save(word)
		}
		require.Equal(s, "a b c", s.Text("t"))
		time.Sleep(inspectEvery)
		require.Empty(s, s.listed(""))

		s.store.SetFault(bucket.Down)
		s.Kill(0)
		s.Restart(0)
		require.NoError(s, RestoreAuto(s.Within(10*time.Second), s.Node(0), s.store, backup.RestoreConfig{}), "a live cluster needs no store")
	})
}

func TestAutoTakesNothingElseForTheFirstDay(t *testing.T) {
	openShop(t, 1, func(s *site) {
		archived := s.store
		s = s.replaced()
		refuses := func(store Store, want string) {
			s.Helper()
			require.ErrorContains(s, RestoreAuto(s.Ctx, s.Current(), store, backup.RestoreConfig{}), want)
		}
		labeled := func(cluster string) *bucket.Memory {
			store := new(bucket.Memory)
			require.NoError(s, Init(s.Ctx, store, cluster))
			return store
		}
		refuses(new(bucket.Memory), "stele archive init -store LOCATION -cluster shop")
		refuses(labeled("other"), `it is for cluster "other"`)
		refuses(withPath{labeled("shop"), archived}, "s3://backups has history")
		archived.SetFault(bucket.Down)
		refuses(archived, "503")
		archived.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r == (bucket.Request{Op: "list", Key: namePrefix}) {
				return bucket.ErrDown
			}
			return do()
		})
		refuses(archived, "503")
		archived.SetFault(nil)

		_, err := s.Connect().EnsureTopic(s.Ctx, "t", stele.TopicConfig{})
		require.ErrorContains(s, err, "until the new cluster has been restored")
		require.Equal(s, stele.OutcomeRetry, stele.OutcomeOf(err))

		s.removeKeys("/points/")
		refuses(archived, "has no points")
		s.removeKeys("histories/")
		refuses(archived, "has no points")
		require.Empty(s, s.Current().Topics())
	})
}

func TestAutoWritesNothingBelowAMissingMount(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		s, mount := newSite(f, nil, Config{}), t.TempDir()
		path := filepath.Join(mount, "shop")
		require.ErrorContains(s, Init(s.Ctx, Dir(path), "test"), "mount the directory")
		require.ErrorIs(s, RestoreAuto(s.Ctx, s.Current(), Dir(path), backup.RestoreConfig{}), ErrLabel)
		require.NoError(s, os.Mkdir(path, 0o700), "nothing has created it")
		require.NoError(s, Init(s.Ctx, Dir(path), "test"))
		require.NoError(s, RestoreAuto(s.Ctx, s.Current(), Dir(path), backup.RestoreConfig{}))
		s.Create("t", stele.TopicConfig{})
		s.archiveTo(Dir(path))
		s.save("a")
		history := s.status().History

		s.archivers[0].Close()
		require.NoError(s, os.Rename(path, path+"-away"))
		require.NoError(s, RestoreAuto(s.Ctx, s.Current(), Dir(path), backup.RestoreConfig{}))
		s.archiveTo(Dir(path))
		s.put("b")
		require.ErrorContains(s, Sync(s.Within(time.Minute), s.Current()), "lacks this cluster's label")
		require.NoDirExists(s, path)

		require.NoError(s, os.Rename(path+"-away", path))
		s.sync()
		require.Equal(s, history, s.status().History)
	})
}

func TestAutoAdoptsAnArchiveWithoutALabel(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.save("a")
		s.archivers[0].Close()
		s.removeKeys("/origin") // as release 0.4.0 left it
		require.NoError(s, s.auto())
		s.Until("it is labeled", func() bool { return len(s.store.Keys(labelKey)) > 0 })
		all, err := Histories(s.Ctx, s.store)
		require.NoError(s, err)
		require.Equal(s, "test", all[0].Cluster)

		s.removeKeys(labelKey)
		s.removeKeys("/origin")
		s.removeKeys("histories/") // as a lifecycle rule does, for these are the oldest objects
		s = s.replaced()
		require.NoError(s, s.auto())
		require.Equal(s, "a", s.Text("t"))
	})
}

func TestAutoHoldsNoTopicsOfAClusterThatHasRun(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		require.NoError(s, RestoreAuto(s.Ctx, s.Current(), s.store, backup.RestoreConfig{}))
		require.NoError(s, s.Current().DeleteTopic(s.Ctx, "t", stele.WithGrace(0)))
		s.Create("u", stele.TopicConfig{})
	})
}

func TestInit(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		require.ErrorAs(s, Init(s.Ctx, s.store, "a shop"), new(*stele.InvalidError))
		require.ErrorIs(s, Init(s.Ctx, s.store, "staging"), ErrLabel, "it has the history of another")
		require.NoError(s, Init(s.Ctx, s.store, "test"))
		require.NoError(s, Init(s.Ctx, s.store, "test"))
		require.ErrorIs(s, Init(s.Ctx, s.store, "staging"), ErrLabel)
		s.store.Change(labelKey, invertMiddle)
		require.NoError(s, Init(s.Ctx, s.store, "test"))
		require.ErrorContains(s, Init(s.Ctx, s.store, "staging"), `it is for cluster "test"`)
	})
}

func TestCopyOfAnotherNameNeverBecomesLatest(t *testing.T) {
	for name, labeled := range map[string]bool{"labeled": true, "unlabeled": false} {
		t.Run(name, func(t *testing.T) {
			openShop(t, 1, func(s *site) {
				s = s.replaced() // so production cannot object
				if !labeled {
					s.removeKeys(labelKey)
				}
				staging := newCluster(s.TB, "staging", 1, s.store)
				require.Error(s, staging.auto())
				require.NoError(s, staging.restore(Query{}))
				staging.put("test")
				require.Equal(s, labeled, Sync(s.Within(time.Minute), staging.Current()) != nil)
				require.Equal(s, labeled, len(staging.listed("archive_refused")) > 0)
				require.Equal(s, !labeled, len(staging.listed("archive_ambiguous")) > 0)

				require.NoError(s, s.auto())
				require.Equal(s, "a", s.Text("t"))
			})
		})
	}
}

func TestReplacementDoesNotDependOnClocks(t *testing.T) {
	openShop(t, 1, func(s *site) {
		saveAhead := func(s *site, offset time.Duration, word string) {
			s.SetClock(0, offset)
			time.Sleep(time.Minute) // the cluster's time follows it late
			s.save(word)
			require.Greater(s, time.Until(s.find(Query{History: s.status().History}).Time), offset-time.Hour)
		}
		saveAhead(s, 24*time.Hour, "b")
		s = s.replaced()
		require.NoError(s, s.auto())
		s.save("c")
		require.Equal(s, "a b c", s.scanned(Query{}, "t"), "a successor whose clock is behind")

		staging := newCluster(s.TB, "shop", 1, s.store)
		staging.SetClock(0, 48*time.Hour)
		time.Sleep(time.Minute)
		require.NoError(s, staging.restore(Query{}))
		saveAhead(staging, 48*time.Hour, "test")
		s.save("d")
		require.ErrorIs(s, s.replaced().auto(), ErrAmbiguous, "a copy whose clock is ahead")
	})
}

func TestWaitFirstPoint(t *testing.T) {
	openShop(t, 1, func(s *site) {
		s = s.replaced()
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("create", "/points/") {
				return bucket.ErrDown
			}
			return do()
		})
		require.NoError(s, s.auto())
		require.ErrorContains(s, WaitFirstPoint(s.Within(20*time.Second), s.Current()), "503")
		s.store.SetFault(nil)
		require.NoError(s, WaitFirstPoint(s.Ctx, s.Current()))
		require.EqualValues(s, 1, s.status().Point)
		s.store.SetFault(bucket.Down)
		s.put("b")
		require.NoError(s, WaitFirstPoint(s.Within(time.Second), s.Current()), "a later start")
	})
}
