package archive

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
)

// reboot starts all nodes again, after they were killed.
func (s *site) reboot() error {
	for i := range s.Len() {
		s.Restart(i)
	}
	s.WaitReady()
	return s.auto()
}

// autoInBackground calls RestoreAuto on the first node.
func (s *site) autoInBackground() <-chan error {
	result := make(chan error, 1)
	go func() { result <- RestoreAuto(s.Ctx, s.Node(0), s.store, backup.RestoreConfig{}) }()
	return result
}

// failRequests makes the store fail the requests that match.
func (s *site) failRequests(op, key string) {
	s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
		if r.Is(op, key) {
			return bucket.ErrDown
		}
		return do()
	})
}

func TestCloneBesideAnIdleProduction(t *testing.T) {
	openShop(t, 1, func(production *site) {
		point := production.status().Point
		clone := newCluster(production.TB, "shop", 1, production.store)
		clone.SetClock(0, 30*24*time.Hour)
		require.ErrorIs(clone, clone.auto(), ErrClusterAlive)
		require.Empty(clone, clone.Current().Topics())
		require.Equal(production, point, production.status().Point)

		production.Kill(0)
		clone.Kill(0)
		time.Sleep(time.Hour / 2)
		require.ErrorIs(clone, clone.reboot(), ErrClusterAlive, "production may only be restarting")
		require.NoError(production, production.reboot())
		time.Sleep(signEvery + signEvery/2)
		require.Empty(production, production.listed(""))
		require.Len(production, production.store.Keys("signs/"), 1)
	})
}

func TestCloneBesideAProductionThatRestarts(t *testing.T) {
	t.Run("while the clone watches", func(t *testing.T) {
		openShop(t, 1, func(production *site) {
			result := production.replaced().autoInBackground()
			time.Sleep(silenceNeeded - 5*time.Second)
			require.NoError(production, production.reboot())
			require.ErrorIs(production, <-result, ErrClusterAlive)
		})
	})
	t.Run("just before the clone announces itself", func(t *testing.T) {
		openShop(t, 1, func(production *site) {
			clone := production.replaced()
			arrived, release := clone.delay("create", markersPrefix)
			result := clone.autoInBackground()
			<-arrived

			production.Restart(0)
			require.NoError(production, <-production.autoInBackground()) // it has no writer yet
			production.store.SetFault(nil)
			release()
			require.ErrorIs(clone, <-result, ErrClusterAlive)

			production.archive(0, production.Node(0))
			time.Sleep(15 * time.Second)
			production.Kill(0)
			require.NoError(production, production.reboot(), "a point has voided the announcement")
		})
	})
	t.Run("its writer", func(t *testing.T) {
		longtest.SkipSlow(t)
		openShop(t, 3, func(production *site) {
			result := newCluster(production.TB, "shop", 1, production.store).autoInBackground()
			production.Kill(production.writer())
			require.ErrorIs(production, <-result, ErrClusterAlive)
		})
	})
}

func TestPointsOfAnOlderReleaseAreSignsOfLife(t *testing.T) {
	run(t, 1, Config{}, func(production *site) {
		result := newCluster(production.TB, "test", 1, production.store).autoInBackground()
		production.busy(30 * time.Second)
		require.ErrorIs(production, <-result, ErrClusterAlive)
		require.Empty(production, production.store.Keys("signs/"))
	})
}

func TestImmediateRestartRestoresUnattended(t *testing.T) {
	openShop(t, 1, func(s *site) {
		arrived, release := s.delay("create", "signs/")
		<-arrived
		s = s.replaced()
		s.SetClock(0, -time.Hour)
		time.AfterFunc(5*time.Second, release) // the dead cluster's last request

		began := time.Now()
		for {
			err := RestoreAuto(s.Within(3500*time.Millisecond), s.Current(), s.store, backup.RestoreConfig{})
			if err == nil {
				break
			}
			require.NotEqual(s, stele.OutcomeRefused, stele.OutcomeOf(err), err)
			require.Less(s, time.Since(began), 2*silenceNeeded, "short calls add up")
		}
		require.Equal(s, "a", s.Text("t"))
	})
}

func TestOutageOfTheStoreIsNoSilence(t *testing.T) {
	openShop(t, 1, func(production *site) {
		clone := newCluster(production.TB, "shop", 1, production.store)
		result := clone.autoInBackground()
		time.Sleep(3 * time.Second)
		clone.store.SetFault(bucket.Down)
		require.ErrorContains(clone, <-result, "503")

		clone.store.SetFault(nil)
		require.ErrorIs(clone, clone.auto(), ErrClusterAlive)
		require.Empty(clone, clone.Current().Topics())
	})
}

func TestSignsAreBoundedAndTheirFailureIsListed(t *testing.T) {
	openShop(t, 1, func(s *site) {
		s.failRequests("delete", "signs/")
		s.Until("it is listed", func() bool {
			time.Sleep(signEvery)
			down := s.listed("archive_store_down")
			return len(down) > 0 && strings.Contains(down[0].Detail, "signs/")
		})
		time.Sleep(time.Minute)
		require.Len(s, s.store.Keys("signs/"), maxSigns)
	})
}

// A mount is one member's access to a store, which can turn read-only.
type mount struct {
	Store
	readOnly atomic.Bool
}

func (m *mount) Create(ctx context.Context, key string, data []byte) error {
	if m.readOnly.Load() {
		return bucket.ErrDown
	}
	return m.Store.Create(ctx, key, data)
}

func TestCloneBesideAWriterWithABrokenMount(t *testing.T) {
	longtest.SkipSlow(t)
	openShop(t, 3, func(s *site) {
		var mounts [3]mount
		for i := range mounts {
			mounts[i].Store = s.store
			s.archivers[i].Close()
			a, err := Start(s.Ctx, s.Node(i), &mounts[i], s.cfg)
			require.NoError(s, err)
			s.archivers[i] = a
			s.Cleanup(a.Close)
		}
		s.sync()

		mounts[s.writer()].readOnly.Store(true)
		clone := newCluster(s.TB, "shop", 1, s.store)
		require.ErrorIs(s, RestoreAuto(clone.Ctx, clone.Current(), s.store, backup.RestoreConfig{Replicas: 1}), ErrClusterAlive)
	})
}
