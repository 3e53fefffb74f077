package archive

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func (s *site) deleteHistory(history string) error {
	return feature.ErrOf(DeleteHistory(s.Ctx, s.Current(), history, DeleteConfig{}))
}

func TestDeleteHistory(t *testing.T) {
	openShop(t, 1, func(s *site) {
		var old []string
		for _, word := range []string{"b", "c"} {
			old = append(old, s.status().History)
			s = s.replaced()
			require.ErrorIs(s, s.deleteHistory(old[0]), ErrOff)
			require.NoError(s, s.auto())
			s.save(word)
		}
		require.ErrorContains(s, s.deleteHistory(old[0]), "only just been replaced")
		time.Sleep(replacedFor)
		objects := s.store.Keys("Z-") // those of all histories, without the sign of life
		require.ErrorIs(s, s.deleteHistory(s.status().History), ErrHistoryNeeded)
		require.ErrorContains(s, s.deleteHistory(old[1]), "delete that first")
		for _, name := range []string{"", "histories", "..", old[0][:8]} {
			require.ErrorIs(s, s.deleteHistory(name), ErrNoPoint)
		}
		s.OK(DeleteHistory(s.Ctx, s.Current(), old[0], DeleteConfig{DryRun: true}))
		require.Equal(s, objects, s.store.Keys("Z-"))

		for _, fails := range []string{"/points/00000000000000000001", "/origin"} {
			s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
				if r.Is("delete", fails) {
					return bucket.ErrDown
				}
				return do()
			})
			require.Equal(s, stele.OutcomeUnknown, stele.OutcomeOf(s.deleteHistory(old[0])))
			require.Equal(s, "a b c", s.scanned(Query{}, "t"))
		}
		s.store.SetFault(nil)
		for _, history := range old {
			require.NoError(s, s.deleteHistory(history))
			require.Empty(s, s.store.Keys(history))
		}
		s = s.replaced()
		require.NoError(s, s.auto())
		require.Equal(s, "a b c", s.Text("t"))
	})
}

func TestHistoriesThatMayNotBeDeleted(t *testing.T) {
	now := time.Now()
	own := History{Name: "own", Cluster: "shop", end: 1}
	ended := func(cluster string, ago time.Duration) History {
		return History{Name: "other", Cluster: cluster, Last: Point{Time: now.Add(-ago)}, end: 1}
	}
	for _, c := range []struct {
		label   string
		all     []History
		refusal string
	}{
		{"shop", []History{ended("shop", time.Hour), own}, ""},
		{"shop", []History{ended("staging", time.Hour), own}, ""},
		{"shop", []History{ended("shop", -time.Hour), own}, ""}, // its clock was ahead
		{"", []History{ended("", time.Hour), own}, ""},
		{"shop", []History{ended("shop", time.Hour)}, "no point of this cluster"},
		{"shop", []History{ended("shop", time.Minute), own}, "may still write"},
		{"", []History{ended("production", time.Hour), own}, `the last of cluster "production"`},
		{"production", []History{ended("production", time.Hour), own}, `the last of cluster "production"`},
	} {
		err := contents{label: c.label, all: c.all}.checkUnneeded(c.all[0], "shop", "own", now)
		if c.refusal == "" {
			require.NoError(t, err, "%+v", c)
		} else {
			require.ErrorContains(t, err, c.refusal)
		}
	}
}
