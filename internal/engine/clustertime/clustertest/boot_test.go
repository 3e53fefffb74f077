//go:build integration

package clustertest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// runIn is run in another year.
func runIn(t *testing.T, theYear, nodes int, test func(site)) {
	virtual.TestIn(t, theYear, func(t *testing.T) {
		f := feature.Start(t, nodes, func(cfg *stele.Config) { cfg.Tick = 200 * time.Millisecond })
		f.Allow(100 * day)

		// A node that is killed before its first checkpoint knows of no earlier date. The pause is also how far the
		// first append times are ahead of that checkpoint. A deadline gets a timer only from a second on, so with
		// a pause of one second it would be on time or a second late by chance.
		virtual.Sleep(1500 * time.Millisecond)
		test(site{f})
	})
}

func date(theYear int) time.Time { return time.Date(theYear, 1, 1, 0, 0, 0, 0, time.UTC) }

// bootAt is an outage after which the clocks show a fixed date.
func (s site) bootAt(fixed time.Time, down time.Duration) { s.outage(down, time.Until(fixed)-down) }

func TestATrustedClockCostsNothing(t *testing.T) {
	run(t, 1, func(s site) {
		over := s.all("over", 15*time.Minute)
		s.outage(day, 0)
		began := time.Now()
		require.ErrorIs(s, feature.ErrOf(s.keys().Get(s.Ctx, "over")), kv.ErrNotFound)
		require.Less(s, time.Since(began), time.Second)
		virtual.Sleep(sweep)
		over.require(true)
	}, trust)
}

func TestKeysThatMayHaveExpiredAreNotServed(t *testing.T) {
	for name, offset := range map[string]time.Duration{"the clock is right": 0, "the clock is corrected": day} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(s site) {
				keys := s.keys()
				revision, err := keys.Commit(s.Ctx, kv.Put("session", nil).WithTTL(15*time.Minute), kv.Put("long", nil).WithTTL(2*day), kv.Put("lasting", nil))
				require.NoError(s, err)
				s.outage(day-offset, offset)
				keys = s.keys()
				s.OK(keys.Commit(s.Ctx, kv.Put("new", nil).WithTTL(time.Hour)))
				s.OK(keys.Update(s.Ctx, "lasting", nil, revision))
				s.OK(keys.List(s.Ctx, "l", kv.ListConfig{}))
				s.OK(keys.Get(s.Ctx, "new"))

				began := time.Now()
				_, _, manyErr := keys.GetMany(s.Ctx, "long", "session")
				for call, err := range map[string]error{
					"Get":     feature.ErrOf(keys.Get(s.Ctx, "session")),
					"GetMany": manyErr,
					"List":    feature.ErrOf(keys.List(s.Ctx, "", kv.ListConfig{})),
					"Create":  feature.ErrOf(keys.Create(s.Ctx, "session", nil)),
					"Update":  feature.ErrOf(keys.Update(s.Ctx, "session", nil, revision)),
				} {
					require.ErrorContains(s, err, "may have expired", call)
					require.Equal(s, stele.OutcomeRetry, stele.OutcomeOf(err), call)
				}
				require.Less(s, time.Since(began), time.Second)
				remote, err := kv.Open(s.Ctx, s.Connect(), "keys", kv.Config{})
				require.NoError(s, err)
				require.Equal(s, stele.OutcomeRetry, stele.OutcomeOf(feature.ErrOf(remote.Get(s.Within(time.Second), "session"))))
				require.Equal(s, stele.OutcomeRetry, stele.OutcomeOf(feature.ErrOf(remote.Update(s.Within(time.Second), "session", nil, revision))))

				s.SetClock(0, 0)
				for err = nil; err == nil || stele.OutcomeOf(err) == stele.OutcomeRetry; virtual.Sleep(250 * time.Millisecond) {
					_, err = keys.Get(s.Ctx, "session")
					if err == nil {
						require.NotZero(s, offset, "served a day late")
						return
					}
				}
				require.Zero(s, offset, "missing early")
				require.ErrorIs(s, err, kv.ErrNotFound)
				require.Less(s, time.Since(began), 5*time.Minute+15*time.Second)
			})
		})
	}
}

func TestDowntimeCountsBesideAClockThatIsNotSet(t *testing.T) {
	longtest.Skip(t)
	for unset := range 2 {
		t.Run(fmt.Sprint("node ", unset), func(t *testing.T) {
			run(t, 3, func(s site) {
				over, left := s.all("over", time.Hour), s.deadlines("left", day+3*time.Minute)
				for i := range 3 {
					s.Kill(i)
				}
				virtual.Sleep(day)
				s.SetClock(unset, -5*year)
				s.Restart(0)
				s.Restart(1)
				s.WaitReady(0, 1)
				s.deadlines("first", time.Hour) // this waits for the elections
				meanwhile := s.deadlines("meanwhile", 2*time.Minute)
				virtual.Sleep(30 * time.Second)
				s.Restart(2)
				meanwhile.endsOnTime(time.Second)
				over.require(true) // a child topic looks at the time once a minute
				left.endsOnTime(time.Second)
			})
		})
	}
}

// Downtime is not measured on such a device, so a duration is the time for which it has run.
func TestADeviceThatBootsAtAFixedDate(t *testing.T) {
	for _, c := range []struct {
		name       string
		nodes      int
		fixed      int           // the year
		setAfter   time.Duration // 0 if never
		down, each time.Duration
	}{
		{"set after 30 s", 1, 2030, 30 * time.Second, day, 2 * time.Minute},
		{"never set", 1, 2020, 0, day, 2 * time.Minute},
		{"never set, in long runs", 1, 2020, 0, time.Hour, 6 * time.Minute},
		{"three of them", 3, 2030, 30 * time.Second, day, 2 * time.Minute},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.nodes > 1 || c.each > 2*time.Minute {
				longtest.Skip(t)
			}
			runIn(t, 2035, c.nodes, func(s site) {
				s.Create("ticks", stele.TopicConfig{Partitions: 1})
				require.NoError(s, s.scheduler().Add(s.Ctx, schedule.Item{ID: "tick", Topic: "ticks", Repeat: "@every 20s"}))
				const boots = 4
				all := s.all("a", boots*c.each-c.each/2)
				for range boots {
					ticks := len(s.Read("ticks"))
					s.bootAt(date(c.fixed), c.down)
					end := time.Now().Add(c.each)
					all.require(false)
					s.deadlines(fmt.Sprint("first", ticks), day) // this waits for the elections
					short := s.deadlines(fmt.Sprint("short", ticks), 45*time.Second)
					if c.setAfter > 0 {
						virtual.Sleep(c.setAfter)
						s.setClocks(0)
					}
					short.endsOnTime(time.Second)
					virtual.Sleep(time.Until(end))
					require.GreaterOrEqual(s, len(s.Read("ticks"))-ticks, int(c.each/(20*time.Second))-1)
				}
				// Each restart loses the up to 10 s since the checkpoint.
				virtual.Sleep(sweep)
				all.require(true)
				require.True(s, slices.IsSortedFunc(s.occurrences("ticks"), time.Time.Compare))
				s.requireNoRepeat("ticks")
			})
		})
	}
}

func TestACheckpointOfAFixedDateMeasuresNoDowntime(t *testing.T) {
	for name, fixed := range map[string]int{"before any release": 2020, "later": 2030} {
		t.Run(name, func(t *testing.T) {
			longtest.SkipSlow(t)
			runIn(t, 2035, 1, func(s site) {
				s.bootAt(date(fixed), day)
				virtual.Sleep(6 * time.Minute)
				c := s.all("a", 8*time.Minute)
				virtual.Sleep(15 * time.Second)
				s.outage(0, 0)
				virtual.Sleep(7 * time.Minute)
				c.require(false)
				virtual.Sleep(time.Minute + sweep)
				c.require(true)

				over := s.deadlines("over", time.Hour)
				s.outage(day, 0)
				virtual.Sleep(5*time.Minute + sweep)
				over.require(true)
			})
		})
	}
}

func TestAClusterThatIsBornAtAFixedDateKeepsItsData(t *testing.T) {
	runIn(t, 2020, 1, func(s site) {
		c := s.all("a", time.Hour)
		s.outage(time.Second, 15*year)
		virtual.Sleep(5*time.Minute + sweep)
		c.require(false)
	})
}

// The tests of users run in 2000, where virtual time starts.
func TestDurationsHoldInTheYear2000(t *testing.T) {
	for name, event := range map[string]func(site){
		"an outage":    func(s site) { s.outage(20*time.Second, 0) },
		"a slow start": func(s site) { s.outage(0, -day) },
		"a restore":    func(s site) { s.replace(0, false) },
	} {
		t.Run(name, func(t *testing.T) {
			runIn(t, 2000, 1, func(s site) {
				c := s.deadlines("a", 40*time.Second)
				event(s)
				c.endsOnTime(sweep)
			})
		})
	}
}

func TestARightClockIsFollowedAfterAWrongCheckpoint(t *testing.T) {
	runIn(t, 2035, 1, func(s site) {
		s.Create("due", stele.TopicConfig{Partitions: 1})
		s.SetClock(0, 30*day)
		virtual.Sleep(15 * time.Second)
		s.outage(time.Minute, 0)
		at := time.Now().Add(time.Minute)
		require.NoError(s, s.scheduler().Add(s.Ctx, schedule.Item{Topic: "due", At: at}))
		(&countdown{s, at, map[string]func() bool{"At": func() bool { return len(s.Read("due")) > 0 }}}).endsOnTime(time.Second)
		virtual.Sleep(4*time.Minute + sweep)
		require.Empty(s, s.Current().Readiness().Reason)
	})
}

func (s site) occurrences(topic string) (all []time.Time) {
	for _, r := range s.Read(topic) {
		all = append(all, r.Timestamp.UTC())
	}
	return all
}

func (s site) requireNoRepeat(topic string) {
	all := slices.SortedFunc(slices.Values(s.occurrences(topic)), time.Time.Compare)
	require.Equal(s, all, slices.Compact(slices.Clone(all)))
}

func TestRecurringItemsResumeAfterAFastClock(t *testing.T) {
	for name, wrong := range map[string]func(site){
		"while it runs": func(s site) { s.setClocks(30 * day) },
		"at boot":       func(s site) { s.outage(time.Second, 30*day) },
	} {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprint(name, " of ", nodes), func(t *testing.T) {
				if nodes > 1 {
					longtest.SkipSlow(t)
				}
				run(t, nodes, func(s site) {
					add := func(id string) {
						s.Create(id, stele.TopicConfig{Partitions: 1})
						require.NoError(s, s.scheduler().Add(s.Ctx, schedule.Item{ID: id, Topic: id, Repeat: "@every 10s"}))
					}
					add("old")
					virtual.Sleep(25 * time.Second)
					wrong(s)
					virtual.Sleep(5 * time.Second)
					add("new")
					virtual.Sleep(25 * time.Second)
					s.setClocks(0)
					virtual.Sleep(45 * time.Second)
					for _, id := range []string{"old", "new"} {
						all := s.occurrences(id)
						require.WithinDuration(s, time.Now(), all[len(all)-1], 11*time.Second, id)
					}
					present := slices.DeleteFunc(s.occurrences("old"), time.Now().Before)
					for i, at := range present {
						require.Equal(s, present[0].Add(time.Duration(i)*10*time.Second), at, "those of the 30 s are made up")
					}

					// The time that the clocks had shown comes.
					shown := slices.MaxFunc(s.occurrences("old"), time.Time.Compare)
					s.setClocks(time.Until(shown) - 50*time.Second)
					virtual.Sleep(80 * time.Second)

					// How many of these were delivered early depends on when the clocks were set.
					all := s.occurrences("old")
					for d := -50 * time.Second; d <= 20*time.Second; d += 10 * time.Second {
						require.Contains(s, all, shown.Add(d))
					}
					s.requireNoRepeat("old")
					s.requireNoRepeat("new")
				})
			})
		}
	}
}

func trust(cfg *stele.Config) { cfg.TrustClock = true }
