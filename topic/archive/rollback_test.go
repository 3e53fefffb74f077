package archive

import (
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
)

// loseDisks replaces the site's only node with an empty one, and restores that.
func (s *site) loseDisks(q Query) (*site, error) {
	s.Kill(0)
	time.Sleep(time.Second)
	next := newSite(feature.Start(s.TB, 1), s.store, s.cfg)
	return next, next.restore(q)
}

func (s *site) restore(q Query) error {
	err := RestoreOnce(s.Ctx, s.Current(), s.store, q, backup.RestoreConfig{})
	if err == nil {
		s.archive(0, s.Node(0))
	}
	return err
}

// save archives each word in a point of its own.
func (s *site) save(words ...string) {
	s.Helper()
	for _, word := range words {
		s.put(word)
		s.sync()
		time.Sleep(time.Second)
	}
}

var discardAdvice = regexp.MustCompile(`-restore-discard (\S+)`)

func TestQueryLeftInPlaceRollsNothingBack(t *testing.T) {
	for name, query := range map[string]func(Point) Query{
		"time":           func(p Point) Query { return Query{Before: p.Until} },
		"number":         func(p Point) Query { return Query{Number: p.Number} },
		"history@time":   func(p Point) Query { return Query{History: p.History, Before: p.Until} },
		"history@number": func(p Point) Query { return Query{History: p.History, Number: p.Number} },
		"history@latest": func(p Point) Query { return Query{History: p.History} },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, Config{}, func(s *site) {
				s.save("a")
				q := query(s.find(Query{}))
				s, err := s.loseDisks(q)
				require.NoError(s, err)
				s.save("b", "c", "d")

				s, err = s.loseDisks(q)
				require.ErrorIs(s, err, ErrRollback)
				require.NoError(s, s.restore(Query{}), "the first choice keeps the data")
				require.Equal(s, "a b c d", s.Text("t"))
				s.save("e", "f", "g")

				s, err = s.loseDisks(q)
				require.ErrorIs(s, err, ErrRollback)
				q.Discard = discardAdvice.FindStringSubmatch(err.Error())[1]
				want := s.scanned(q, "t")
				require.NoError(s, s.restore(q), "the second gives it up")
				require.Equal(s, want, s.Text("t"))
				s.save("x", "y", "z")
				require.Equal(s, want+" x y z", s.scanned(Query{}, "t"), "one history is current")

				_, err = s.loseDisks(q)
				require.ErrorIs(s, err, ErrRollback, "Discard was left in place too")
			})
		})
	}
}

func TestRestoreBesideACopyReplacesTheRestoredHistory(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.save("a")
		staging := s.restoredBeside()
		staging.save("test")
		s.save("b")
		q, copied := Query{History: s.status().History}, staging.status().History
		staging.Kill(0)

		s, err := s.loseDisks(q)
		require.ErrorIs(s, err, ErrRollback)
		q.Discard = copied
		require.NoError(s, s.restore(q))
		s.save("c")
		time.Sleep(quietFor + time.Minute)
		require.Contains(s, s.listed("archive_ambiguous")[0].Detail, copied)
		_, err = DeleteHistory(s.Ctx, s.Current(), copied, DeleteConfig{})
		require.NoError(s, err)
		require.Equal(s, "a b c", s.scanned(Query{}, "t"))

		_, err = s.loseDisks(q)
		require.ErrorIs(s, err, ErrRollback, "the query was left in place")
	})
}

func TestLaterRestoresNeedNoDiscard(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.save("a")
		s, err := s.loseDisks(Query{Before: time.Now().Add(10 * time.Second)})
		require.NoError(s, err)
		s.save("b")
		mistake := time.Now()
		time.Sleep(time.Second)
		s.save("c")
		s, err = s.loseDisks(Query{Before: time.Now().Add(2 * time.Hour)})
		require.ErrorContains(s, err, "in the future")
		require.NoError(s, s.restore(Query{Before: mistake}))
		require.Equal(s, "a b", s.Text("t"))
	})
}

func TestQueryThatHadNoEffectIsAProblem(t *testing.T) {
	for name, query := range map[string]func(Point) Query{
		"time":           func(p Point) Query { return Query{Before: p.Until} },
		"history@number": func(p Point) Query { return Query{History: p.History, Number: p.Number} },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, Config{}, func(s *site) {
				s.save("a")
				served := query(s.find(Query{}))
				s, err := s.loseDisks(served)
				require.NoError(s, err)
				s.save("b", "c", "d")
				ignored := query(s.find(Query{}))
				time.Sleep(2 * time.Minute)
				for _, q := range []Query{served, {}, {Before: time.Now()}, {History: s.status().History}} {
					require.NoError(s, RestoreOnce(s.Ctx, s.Current(), s.store, q, backup.RestoreConfig{}))
				}
				require.Empty(s, s.listed(""))

				require.NoError(s, RestoreOnce(s.Ctx, s.Current(), s.store, ignored, backup.RestoreConfig{}), "the disks were not emptied")
				require.Len(s, s.listed("archive_upkeep"), 1)
			})
		})
	}
}

func TestSuccessors(t *testing.T) {
	all := []History{
		{Name: "1"}, {Name: "2", parent: "1"}, {Name: "3", parent: "2"}, {Name: "4"}, {Name: "6", parent: "deleted"},
		{Name: "7", parent: "8"}, {Name: "8", parent: "7"}, {Name: "9", parent: "8"},
	}
	for ancestor, want := range map[string][]string{"1": {"3", "6"}, "3": {"6"}, "6": nil, "7": {"9"}} {
		var names []string
		for _, h := range successors(all, ancestor) {
			names = append(names, h.Name)
		}
		require.Equal(t, want, names, ancestor)
	}
}
