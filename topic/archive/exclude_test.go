package archive

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
)

// exclude restarts the archivers with other exclusions.
func (s *site) exclude(topics string) {
	s.cfg.Exclude = topics
	for _, a := range s.archivers {
		a.Close()
	}
	for i := range s.archivers {
		s.archive(i, s.Node(i))
	}
}

func TestUnavailableTopicIsNamedAndCanBeExcluded(t *testing.T) {
	run(t, 3, Config{}, func(s *site) {
		s.Create("scratch-1", stele.TopicConfig{Replicas: 1})
		s.Write("scratch-1", 0, feature.Words("x")...)
		s.OK(s.Current().CreateQueue(s.Ctx, "scratch-1", "q", stele.QueueConfig{}))
		require.NoError(s, s.Current().ResetGroup(s.Ctx, "g", "scratch-1", stele.FromEnd()))
		require.NoError(s, s.Current().ResetGroup(s.Ctx, "g", "t", stele.FromEnd()))
		s.sync()
		dead := s.Leader("scratch-1", 0)
		s.Via = (dead + 1) % 3
		s.Kill(dead)
		delete(s.archivers, dead)
		s.put("a")
		time.Sleep(70 * time.Second)
		blocked := s.listed("archive_blocked")
		require.Len(s, blocked, 1)
		require.Equal(s, "scratch-1", blocked[0].Subject.Topic)
		require.Contains(s, s.status().Failure, "scratch-1")

		s.exclude("other, scratch-*")
		time.Sleep(5 * time.Second)
		require.Empty(s, s.listed("archive_blocked"))
		require.Equal(s, "other,scratch-*", s.status().Exclude)
		f := feature.Start(s.TB, 1)
		require.NoError(s, RestoreOnce(s.Ctx, f.Current(), s.store, Query{}, backup.RestoreConfig{}))
		require.Equal(s, "a", f.Text("t"))
		require.ErrorIs(s, feature.ErrOf(f.Current().DescribeTopic(s.Ctx, "scratch-1")), stele.ErrTopicNotFound)
	})
}

func TestExcludedTopicIsNotHeldAndCanReturn(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.put("a")
		s.sync()
		s.exclude("t")
		s.sync()
		s.store.SetFault(bucket.Down)
		s.put("b c")
		time.Sleep(3 * time.Second)
		require.NoError(s, s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "t"}, 2))
		s.store.SetFault(nil)

		s.exclude("")
		s.sync()
		require.Equal(s, "c", s.restored(Query{}, "t"))
		require.Zero(s, s.status().Breaks)
		s.verify()
	})
}

func TestLinksToExcludedTopicsStopNoRestore(t *testing.T) {
	run(t, 1, Config{Exclude: "scratch-*"}, func(s *site) {
		for _, name := range []string{"scratch-parent", "scratch-child", "child"} {
			s.Create(name, stele.TopicConfig{})
		}
		require.NoError(s, s.Current().Attach(s.Ctx, "scratch-parent", "child", stele.AttachConfig{}))
		require.NoError(s, s.Current().Attach(s.Ctx, "t", "scratch-child", stele.AttachConfig{}))
		transactor, err := s.Current().NewTransactor(s.Ctx, stele.TransactorConfig{Name: "x"})
		require.NoError(s, err)
		defer transactor.Close(s.Ctx)
		tx := transactor.Begin()
		for _, name := range []string{"t", "scratch-parent"} {
			require.NoError(s, tx.Produce(s.Ctx, name, feature.Words("a")...))
		}
		require.NoError(s, tx.Commit(s.Ctx))
		s.Until("the child has it", func() bool { return s.Text("child") == "a" })
		s.sync()

		f := feature.Start(s.TB, 1)
		require.NoError(s, RestoreOnce(s.Ctx, f.Current(), s.store, Query{}, backup.RestoreConfig{}))
		require.Equal(s, "a a", f.Text("t")+" "+f.Text("child"))
	})
}

func TestBadExclusionsAreRefused(t *testing.T) {
	for _, exclude := range []string{"*", "a*b", "a/b", strings.Repeat("a,", 101)} {
		require.ErrorAs(t, Config{Exclude: exclude}.withDefaults().validate(), new(*stele.InvalidError), exclude)
	}
}
