//go:build integration

package drills

import (
	"context"
	"io/fs"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

var archiveDrills = []drill{
	{code: "archive_blocked", subject: stele.ProblemSubject{Topic: "scratch"}, skip: longtest.SkipSlow, cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 3, archive.Config{})
		a.Create("scratch", stele.TopicConfig{Replicas: 1})
		dead := a.Leader("scratch", 0)
		a.Kill(dead)
		return a.Node((dead + 1) % 3), func() {
			a.cfg.Exclude = "scratch"
			a.restart((dead + 1) % 3)
			a.restart((dead + 2) % 3)
		}
	}},
	{code: "archive_unprotected", cause: func(t *testing.T) (*stele.Node, func()) {
		a := newArchived(t, 1, archive.Config{})
		a.refuse("create", "/points/", bucket.ErrDown)
		a.restart(0)
		return a.Node(0), a.mend
	}},
	{code: "archive_damaged", detail: "lacks point 1", cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 1, archive.Config{Keep: time.Minute})
		a.refuse("create", "/bases/", bucket.ErrDown)
		a.loseFirstPoint()
		return a.Node(0), a.mend
	}},
	{code: "archive_break", detail: "lacks point 1", cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 1, archive.Config{Keep: time.Minute})
		a.loseFirstPoint()
		return a.Node(0), func() { a.SetClock(0, 25*time.Hour) }
	}},
	{code: "archive_upkeep", detail: "list the objects", cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 1, archive.Config{Keep: time.Minute})
		a.refuse("list", "/points/", bucket.ErrDown)
		return a.Node(0), a.mend
	}},
	{code: "archive_shared", cause: func(t *testing.T) (*stele.Node, func()) {
		a, staging := startArchived(t, 1, archive.Config{}), feature.Start(t, 1)
		require.NoError(t, archive.RestoreOnce(a.Ctx, staging.Node(0), a.store, archive.Query{}, backup.RestoreConfig{}))
		wrong, err := archive.Start(a.Ctx, staging.Node(0), a.store, archive.Config{})
		require.NoError(t, err)
		t.Cleanup(wrong.Close)
		return a.Node(0), func() {
			wrong.Close()
			status, err := archive.Describe(a.Ctx, staging.Node(0))
			require.NoError(t, err)
			for _, key := range a.store.Keys(status.History) {
				require.NoError(t, a.store.Delete(a.Ctx, key))
			}
		}
	}},
	{code: "archive_store_differs", subject: stele.ProblemSubject{Node: "node-1"}, cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 2, archive.Config{})
		shared := a.store
		a.store = new(bucket.Memory)
		a.restart(1)
		return a.Node(0), func() {
			a.store = shared
			a.restart(1)
		}
	}},
	{code: "archive_store_unusable", detail: "permission denied", cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 1, archive.Config{})
		a.refuse("create", "", fs.ErrPermission)
		a.Write("t", 0, feature.Words("a")...)
		return a.Node(0), a.mend
	}},
	{code: "archive_store_down", detail: "503", longer: 30 * time.Second, cause: func(t *testing.T) (*stele.Node, func()) {
		a := startArchived(t, 1, archive.Config{})
		a.store.SetFault(bucket.Down)
		return a.Node(0), a.mend
	}},
}

// An archived is a cluster with a topic "t", and its archive.
type archived struct {
	*feature.Fixture
	store     *bucket.Memory
	cfg       archive.Config
	archivers map[int]*archive.Archiver
}

func newArchived(t *testing.T, nodes int, cfg archive.Config) *archived {
	a := &archived{feature.Start(t, nodes), new(bucket.Memory), cfg, map[int]*archive.Archiver{}}
	a.Create("t", stele.TopicConfig{})
	return a
}

// startArchived returns once every node archives, and there is a point.
func startArchived(t *testing.T, nodes int, cfg archive.Config) *archived {
	a := newArchived(t, nodes, cfg)
	for i := range nodes {
		a.restart(i)
	}
	require.NoError(t, archive.Sync(a.Ctx, a.Node(0)))
	return a
}

// restart gives a node an archiver with the present store and settings.
func (a *archived) restart(i int) {
	if old := a.archivers[i]; old != nil {
		old.Close()
	}
	archiver, err := archive.Start(a.Ctx, a.Node(i), a.store, a.cfg)
	require.NoError(a, err)
	a.Cleanup(archiver.Close)
	a.archivers[i] = archiver
}

func (a *archived) refuse(op, key string, err error) {
	a.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
		if r.Is(op, key) {
			return err
		}
		return do()
	})
}

func (a *archived) mend() { a.store.SetFault(nil) }

func (a *archived) loseFirstPoint() {
	a.Write("t", 0, feature.Words("a")...)
	require.NoError(a, archive.Sync(a.Ctx, a.Node(0)))
	require.NoError(a, a.store.Delete(a.Ctx, a.store.Keys("/points/")[0]))
}
