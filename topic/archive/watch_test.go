package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// listed returns the cluster's problems with a code, or all if that is empty.
func (s *site) listed(code string) []stele.Problem {
	s.Helper()
	all, err := s.Current().Problems(s.Ctx)
	require.NoError(s, err)
	return slices.DeleteFunc(all, func(p stele.Problem) bool { return code != "" && p.Code != code })
}

// withStores starts a cluster whose members each have a store of their own, and writes "a".
func withStores(t *testing.T, nodes int) (s *site, stores []*bucket.Memory) {
	s = newSite(feature.Start(t, nodes), nil, Config{})
	s.Create("t", stele.TopicConfig{})
	for i := range nodes {
		s.store = new(bucket.Memory)
		stores = append(stores, s.store)
		s.archive(i, s.Node(i))
	}
	s.put("a")
	s.sync()
	s.store = stores[s.writer()]
	return s, stores
}

func TestMembersWithDifferentStoresDoNotSplitTheArchive(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, stores := withStores(t, 3)
		writer := s.writer()
		s.Via = (writer + 1) % 3
		time.Sleep(20 * time.Second)
		require.Len(s, s.listed("archive_store_differs"), 2)

		s.archivers[writer].Close()
		s.put("b")
		time.Sleep(25 * time.Second)
		s.archive(writer, s.Node(writer))
		s.sync()
		s.Kill(writer)
		s.put("c")
		time.Sleep(30 * time.Second)
		s.Restart(writer)
		s.WaitReady()
		s.archive(writer, s.Node(writer))
		s.sync()

		require.Equal(s, "a b c", s.scanned(Query{}, "t"))
		require.Zero(s, s.status().Breaks)
		require.Empty(s, stores[s.Via].Keys("/"))
	})
}

func TestRollingRestartMovesTheArchive(t *testing.T) {
	run(t, 3, Config{}, func(s *site) {
		s.put("a")
		s.store = new(bucket.Memory)
		for i := range 3 {
			s.archivers[i].Close()
			time.Sleep(3 * time.Second)
			s.archive(i, s.Node(i))
			time.Sleep(3 * time.Second)
		}
		require.NoError(s, Sync(s.Within(30*time.Second), s.Current()))
		require.Equal(s, "a", s.scanned(Query{}, "t"))
		time.Sleep(20 * time.Second)
		require.Empty(s, s.listed("archive_store_differs"))
	})
}

func TestDisableGivesUpAStoreThatDiedWithItsNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, stores := withStores(t, 3)
		writer := s.writer()
		s.Via = (writer + 1) % 3
		s.Kill(writer)
		delete(s.archivers, writer)
		time.Sleep(10 * time.Second)
		require.NoError(s, Disable(s.Ctx, s.Current()))
		time.Sleep(30 * time.Second)
		s.store = stores[s.writer()]
		require.Equal(s, "a", s.scanned(Query{}, "t"))
	})
}

func TestStoreThatCanNeverWorkIsNotCalledDown(t *testing.T) {
	for _, cause := range []error{fs.ErrPermission, fs.ErrInvalid, errors.ErrUnsupported} {
		feature.Run(t, 1, func(f *feature.Fixture) {
			s := newSite(f, new(bucket.Memory), Config{})
			s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
				if r.Op == "create" {
					return fmt.Errorf("refused: %w", cause)
				}
				return do()
			})
			s.archive(0, s.Node(0))
			time.Sleep(writePatience + time.Second)
			require.Len(s, s.listed("archive_store_unusable"), 1, "after one request, and without any topic")
			time.Sleep(80 * time.Second)
			require.Len(s, s.listed("archive_store_unusable"), 1)
			require.Empty(s, s.listed("archive_store_down"))

			s.store.SetFault(nil)
			time.Sleep(20 * time.Second)
			require.Empty(s, s.listed(""))
		})
	}
}
