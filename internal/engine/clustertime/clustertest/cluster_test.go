//go:build integration

package clustertest

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// A site uses every feature that measures a duration.
type site struct{ *feature.Fixture }

func run(t *testing.T, nodes int, test func(site), configure ...func(*stele.Config)) {
	slow := func(cfg *stele.Config) { cfg.Tick = 200 * time.Millisecond } // minutes pass cheaply
	feature.Run(t, nodes, func(f *feature.Fixture) {
		f.Allow(10 * day)
		test(site{f})
	}, append(configure, slow)...)
}

func (s site) keys() *kv.Store {
	store, err := kv.Open(s.Ctx, s.Current(), "keys", kv.Config{})
	require.NoError(s, err)
	return store
}

func (s site) scheduler() *schedule.Scheduler {
	scheduler, err := schedule.Open(s.Ctx, s.Current(), "later", schedule.Config{})
	require.NoError(s, err)
	return scheduler
}

func (s site) setClocks(offset time.Duration) {
	for i := range s.Len() {
		s.SetClock(i, offset)
	}
}

// outage stops all nodes for a while, and starts them with clocks that are off.
func (s site) outage(d, offset time.Duration) {
	for i := range s.Len() {
		s.Kill(i)
	}
	virtual.Sleep(d)
	s.setClocks(offset)
	for i := range s.Len() {
		s.Restart(i)
	}
	s.WaitReady()
}

// A countdown is one duration in several features.
type countdown struct {
	site
	due   time.Time
	ended map[string]func() bool
}

// deadlines starts a TTL and a scheduled delay.
func (s site) deadlines(name string, d time.Duration) *countdown {
	s.Create(name, stele.TopicConfig{})
	keys, scheduler := s.keys(), s.scheduler()
	c := &countdown{site: s, due: time.Now().Add(d)}
	s.OK(keys.Commit(s.Ctx, kv.Put(name, nil).WithTTL(d)))
	require.NoError(s, scheduler.Add(s.Ctx, schedule.Item{Topic: name, After: d}))
	c.ended = map[string]func() bool{
		"TTL":   func() bool { return errors.Is(feature.ErrOf(s.keys().Get(s.Ctx, name)), kv.ErrNotFound) },
		"After": func() bool { return len(s.Read(name)) > 0 },
	}
	return c
}

// all also starts a retention age, a deduplication window, a fan-out delay and a grace period.
func (s site) all(name string, d time.Duration) *countdown {
	c := s.deadlines(name, d)
	aged, once, child, deleted := name+"-aged", name+"-once", name+"-child", name+"-deleted"
	s.Create(aged, stele.TopicConfig{Retention: stele.Retention{Age: d}})
	s.Create(once, stele.TopicConfig{DeduplicationWindow: d})
	s.Create(child, stele.TopicConfig{})
	s.Create(deleted, stele.TopicConfig{})
	require.NoError(s, s.Current().Attach(s.Ctx, once, child, stele.AttachConfig{Delay: d}))
	forgotten := false
	c.ended["window"] = func() bool {
		p, err := s.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(s, err)
		defer p.Close(s.Ctx)
		at, _, err := p.ProduceOnce(s.Ctx, once, "id", stele.Record{})
		require.NoError(s, err)
		forgotten = forgotten || at.Offset > 0
		return forgotten
	}
	c.ended["window"]()
	s.Write(aged, 0, stele.Record{})
	require.NoError(s, s.Current().DeleteTopic(s.Ctx, deleted, stele.WithGrace(d)))
	c.ended["Age"] = func() bool { return len(s.Read(aged)) == 0 }
	c.ended["delay"] = func() bool { return len(s.Read(child)) > 0 }
	c.ended["grace"] = func() bool {
		return errors.Is(feature.ErrOf(s.Current().DescribeTopic(s.Ctx, deleted)), stele.ErrTopicNotFound)
	}
	return c
}

func (c *countdown) require(want bool) {
	c.Helper()
	var wrong []string
	for name, ended := range c.ended {
		if ended() != want {
			wrong = append(wrong, name)
		}
	}
	require.Empty(c, wrong, "ended is not %v, %v after their time", want, time.Since(c.due))
}

// endsOnTime checks that nothing has ended just before its time, and everything soon after.
func (c *countdown) endsOnTime(late time.Duration) {
	c.Helper()
	require.Greater(c, time.Until(c.due), time.Second)
	virtual.Sleep(time.Until(c.due) - time.Second)
	c.require(false)
	virtual.Sleep(time.Second + late)
	c.require(true)
}

// sweep is how late the slowest feature, the grace period, notices its time.
const sweep = 20 * time.Second

func TestAClockThatIsCorrectedEndsNothing(t *testing.T) {
	longtest.SkipSlow(t)
	for _, nodes := range []int{1, 3} {
		for _, offset := range []time.Duration{-3 * year, day} {
			t.Run(fmt.Sprint(nodes, " nodes boot with ", offset), func(t *testing.T) {
				run(t, nodes, func(s site) {
					s.outage(0, offset)
					c := s.all("a", time.Minute)
					s.setClocks(0)
					c.endsOnTime(sweep)
				})
			})
		}
	}
}

func TestAPassingErrorChangesNoDuration(t *testing.T) {
	longtest.SkipSlow(t)
	for _, nodes := range []int{1, 3} {
		for _, offset := range []time.Duration{day, -day} {
			t.Run(fmt.Sprint(nodes, " nodes are off by ", offset), func(t *testing.T) {
				run(t, nodes, func(s site) {
					before := s.all("before", time.Minute)
					s.setClocks(offset)
					virtual.Sleep(3 * time.Second)
					s.deadlines("short", 5*time.Second).endsOnTime(time.Second)
					meanwhile := s.deadlines("meanwhile", 20*time.Second)
					virtual.Sleep(3 * time.Second)
					s.setClocks(0)
					meanwhile.endsOnTime(time.Second)
					before.endsOnTime(sweep)
				})
			})
		}
	}
}

func TestDurationsRunWhileClocksDisagree(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 2, func(s site) {
		s.SetClock(1, 90*time.Second)
		s.deadlines("running", 5*time.Second).endsOnTime(time.Second)
		s.Kill(0)
		s.Restart(1)
		s.Restart(0)
		s.WaitReady()
		s.all("restarted", 20*time.Second).endsOnTime(sweep) // the setup alone may wait seconds for elections
		for i := range 2 {
			require.Equal(s, stele.Readiness{Code: stele.Ready, Reason: "clocks disagree: they differ by 1m30s and no majority agrees"}, s.Node(i).Readiness())
		}
		require.Equal(s, []float64{1, 1}, disagreeing(s, registry))
		s.SetClock(1, 0)
		virtual.Sleep(15 * time.Second)
		for i := range 2 {
			require.Empty(s, s.Node(i).Readiness().Reason)
		}
		require.Equal(s, []float64{0, 0}, disagreeing(s, registry))
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}

// disagreeing returns each node's metric.
func disagreeing(t testing.TB, registry *prometheus.Registry) (values []float64) {
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, f := range families {
		for _, m := range f.Metric {
			if f.GetName() == "stele_clocks_disagree" {
				values = append(values, m.Gauge.GetValue())
			}
		}
	}
	return values
}

func TestAWrongMinorityIsIgnoredAndNamed(t *testing.T) {
	run(t, 3, func(s site) {
		s.keys()
		s.Via = s.Leader("_stele.kv.keys", 0)
		s.SetClock(s.Via, -year)
		s.Restart(s.Via)
		s.WaitReady()
		// The first vote after the restart may lack a clock, and then finds no majority.
		s.all("a", 20*time.Second).endsOnTime(sweep)
		require.Equal(s, "clocks disagree: this node's is 8760h0m0s behind the cluster's", s.Current().Readiness().Reason)
		require.Empty(s, s.Node((s.Via+1)%3).Readiness().Reason)
	})
}

func TestDowntimeCountsIfAMajorityAgrees(t *testing.T) {
	run(t, 3, func(s site) {
		over, left := s.all("over", time.Hour), s.deadlines("left", 2*time.Hour+time.Minute)
		s.outage(2*time.Hour, 0)
		virtual.Sleep(sweep)
		over.require(true)
		left.endsOnTime(time.Second)
	})
}

func TestDowntimeOfOneNodeCountsAfterProbation(t *testing.T) {
	run(t, 1, func(s site) {
		over, left := s.all("over", time.Hour), s.deadlines("left", 2*time.Hour+7*time.Minute)
		s.outage(2*time.Hour, 0)
		s.deadlines("short", 5*time.Second).endsOnTime(time.Second)
		long := s.all("long", 6*time.Minute)
		over.require(false)
		long.endsOnTime(sweep)
		over.require(true)
		left.endsOnTime(time.Second)
	})
}

func TestAClockThatIsWrongAtBootDeletesNothing(t *testing.T) {
	run(t, 1, func(s site) {
		c := s.all("a", 7*time.Minute)
		s.outage(time.Second, year)
		virtual.Sleep(2 * time.Minute)
		s.outage(time.Second, year)
		virtual.Sleep(2 * time.Minute)
		s.SetClock(0, 0)
		c.endsOnTime(sweep)
	})
}

func TestTimesOfDayFollowTheClocks(t *testing.T) {
	run(t, 1, func(s site) {
		s.Create("due", stele.TopicConfig{})
		s.OK(s.keys().Commit(s.Ctx, kv.Put("k", nil).WithTTL(time.Hour)))
		began := time.Now()
		item := func(id string, at, after time.Duration) schedule.Item {
			it := schedule.Item{ID: id, Topic: "due", After: after, Record: stele.Record{Value: []byte(id)}}
			if at > 0 {
				it.At = began.Add(at)
			}
			return it
		}
		require.NoError(s, s.scheduler().Add(s.Ctx, item("d", 0, 12*time.Second), item("c", day+11*time.Second, 0),
			item("b", 0, 10*time.Second), item("a", time.Hour, 0), item("e", 2*day, 0), item("f", 0, time.Hour)))
		s.SetClock(0, day)
		virtual.Sleep(5 * time.Second)
		require.Equal(s, "a", s.Text("due"))
		s.outage(10*time.Second, day) // the next three are due together
		virtual.Sleep(time.Second)
		require.Equal(s, "a b c d", s.Text("due"))

		for id, want := range map[string]time.Duration{"e": 2 * day, "f": day + time.Hour} {
			it, _, err := s.scheduler().Get(s.Ctx, id)
			require.NoError(s, err)
			require.WithinDuration(s, began.Add(want), it.At, time.Second)
		}
		e, err := s.keys().Get(s.Ctx, "k")
		require.NoError(s, err)
		require.WithinDuration(s, began.Add(day+time.Hour), e.Expires, time.Second)
		r, err := s.Current().NewReader(s.Ctx, stele.TopicPartition{Topic: "due"}, stele.FromTime(began.Add(day+10*time.Second)))
		require.NoError(s, err)
		defer r.Close()
		require.EqualValues(s, 1, r.Offset())
	})
}

func TestDeadlinesSurviveARestore(t *testing.T) {
	run(t, 1, func(s site) {
		s.SetClock(0, -year)
		virtual.Sleep(5 * time.Second)
		c := s.deadlines("a", time.Minute)
		var full, increment bytes.Buffer
		first, err := backup.Write(s.Ctx, s.Current(), &full, backup.Config{})
		require.NoError(s, err)
		s.SetClock(0, 0)
		virtual.Sleep(5 * time.Second)
		s.OK(backup.Write(s.Ctx, s.Current(), &increment, backup.Config{Since: first.Cursor}))
		s.Kill(0)

		*s.Fixture = *feature.Start(s.TB, 1)
		s.outage(0, -day)
		s.SetClock(0, 0)
		virtual.Sleep(5 * time.Second)
		s.OK(backup.Restore(s.Ctx, s.Current(), backup.RestoreConfig{}, &full, &increment))
		e, err := s.keys().Get(s.Ctx, "a")
		require.NoError(s, err)
		require.WithinDuration(s, c.due, e.Expires, time.Second)
		s.deadlines("b", 5*time.Second).endsOnTime(time.Second)
		c.endsOnTime(time.Second)
	})
}

func TestRestartsDoNotKeepALeaseAlive(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			run(t, nodes, func(s site) {
				const ttl = time.Minute
				leases := func() *lease.Set {
					set, err := lease.Open(s.Ctx, s.Current(), "locks", lease.Config{})
					require.NoError(s, err)
					return set
				}
				set := leases()
				c := &countdown{s, time.Now().Add(ttl), map[string]func() bool{"lease": func() bool {
					return errors.Is(feature.ErrOf(leases().Holder(s.Ctx, "a")), lease.ErrNotHeld)
				}}}
				s.OK(set.Acquire(s.Ctx, "a", lease.Options{TTL: ttl}))
				s.Restart(s.Via) // the holder dies
				for range 2 {
					virtual.Sleep(ttl / 4)
					for i := range nodes {
						s.SetClock(i, year)
						s.Restart(i)
						s.WaitReady()
					}
				}
				// Each restart adds at most two of the store's ticks of 2 s. If one started the
				// TTL again, the lease would end at least 30 s late.
				c.endsOnTime(time.Duration(1+2*nodes) * 4 * time.Second)
			})
		})
	}
}
