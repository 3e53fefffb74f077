//go:build integration

package clustertest

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// checkpoint returns the line that the cluster has saved.
func (s site) checkpoint() string {
	line, _, err := s.Current().Internals().Meta.Setting("stele.time")
	require.NoError(s, err)
	return line
}

// rests reports whether a cluster that is left alone stops saving its time.
func (s site) rests() bool {
	virtual.Sleep(30 * time.Second)
	before := s.checkpoint()
	virtual.Sleep(13 * time.Second)
	return s.checkpoint() == before
}

func TestASoleMemberRestsOnlyWhileNothingMeasuresTime(t *testing.T) {
	create := func(cfg stele.TopicConfig) func(site) { return func(s site) { s.Create("u", cfg) } }
	for name, begin := range map[string]func(site){
		"a store":       func(s site) { s.keys() },
		"a scheduler":   func(s site) { s.scheduler() },
		"an age":        create(stele.TopicConfig{Retention: stele.Retention{Age: day}}),
		"a window":      create(stele.TopicConfig{DeduplicationWindow: day}),
		"a minimum lag": create(stele.TopicConfig{Compact: true, MinCompactionLag: time.Hour}),
		"a maximum lag": create(stele.TopicConfig{Compact: true, MaxCompactionLag: time.Hour}),
		"a queue":       func(s site) { s.OK(s.Current().CreateQueue(s.Ctx, "t", "q", stele.QueueConfig{})) },
		"a delay": func(s site) {
			s.Create("u", stele.TopicConfig{})
			require.NoError(s, s.Current().Attach(s.Ctx, "t", "u", stele.AttachConfig{Delay: day}))
		},
		"a grace period":    func(s site) { require.NoError(s, s.Current().DeleteTopic(s.Ctx, "t", stele.WithGrace(day))) },
		"a second member":   func(s site) { s.Add() },
		"downtime in doubt": func(s site) { s.outage(day, time.Second) },
		"an unset clock":    func(s site) { s.outage(0, -year) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(s site) {
				s.Create("t", stele.TopicConfig{Retention: stele.Retention{Bytes: 1 << 30}})
				s.Write("t", 0, stele.Record{})
				require.True(s, s.rests())

				begin(s)
				require.False(s, s.rests())
			})
		})
	}

	t.Run("erasure", func(t *testing.T) {
		run(t, 1, func(s site) { require.False(s, s.rests()) }, func(cfg *stele.Config) { cfg.EraseWithin = day })
	})
}

func TestARestResumesAfterTheLastStoreIsDeleted(t *testing.T) {
	run(t, 1, func(s site) {
		require.NoError(s, s.Current().DeleteTopic(s.Ctx, s.keys().Topic(), stele.WithGrace(0)))
		require.True(s, s.rests())
	})
}

func TestARestingMemberSavesItsTimeAfterAWriteOrAStepOfTheClock(t *testing.T) {
	run(t, 1, func(s site) {
		s.Create("t", stele.TopicConfig{})
		p, err := s.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(s, err)
		write := func() { s.OK(p.ProduceTo(s.Ctx, "t", 0, stele.Record{})) }
		write()

		for name, event := range map[string]func(){
			"a record":    write,
			"set back":    func() { s.SetClock(0, -time.Hour) },
			"set forward": func() { s.SetClock(0, time.Hour) },
		} {
			require.True(s, s.rests(), name)
			before := s.checkpoint()
			event()
			virtual.Sleep(2100 * time.Millisecond)
			require.NotEqual(s, before, s.checkpoint(), name)
		}
	})
}

// The first duration begins late in a rest, and the node stops at once. It must end on time, whatever the clock shows next.
func TestTheFirstDurationAfterARestSurvivesARestart(t *testing.T) {
	const (
		rest     = 2 * time.Minute
		duration = 30 * time.Second
		down     = 5 * time.Second
	)

	// Each starts a duration, and returns a function that reports its end.
	durations := map[string]func(site) func() bool{
		"TTL": func(s site) func() bool {
			s.OK(s.keys().Commit(s.Ctx, kv.Put("k", nil).WithTTL(duration)))
			return func() bool { return errors.Is(feature.ErrOf(s.keys().Get(s.Ctx, "k")), kv.ErrNotFound) }
		},
		"After": func(s site) func() bool {
			require.NoError(s, s.scheduler().Add(s.Ctx, schedule.Item{Topic: "t", After: duration}))
			return func() bool { return len(s.Read("t")) > 0 }
		},
		"grace": func(s site) func() bool {
			require.NoError(s, s.Current().DeleteTopic(s.Ctx, "t", stele.WithGrace(duration)))
			return func() bool {
				return errors.Is(feature.ErrOf(s.Current().DescribeTopic(s.Ctx, "t")), stele.ErrTopicNotFound)
			}
		},
	}

	for name, begin := range durations {
		for how, restart := range map[string]struct {
			stop   func(*testcluster.Cluster, int)
			offset time.Duration
		}{
			"power loss":                 {(*testcluster.Cluster).PowerLoss, 0},
			"power loss, no clock":       {(*testcluster.Cluster).PowerLoss, -year},
			"clean stop, clock set back": {(*testcluster.Cluster).Close, -10 * time.Minute},
		} {
			t.Run(name+" and "+how, func(t *testing.T) {
				testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
					c.StartAll()
					s := site{feature.On(c.T, c.Node(0))}
					s.Create("t", stele.TopicConfig{})
					c.Sleep(rest)

					ended := begin(s)
					restart.stop(c, 0)
					c.Sleep(down)
					c.SetClock(0, restart.offset)
					c.StartAll()
					s.Use(c.Node(0))

					c.Sleep(duration - down - 5*time.Second)
					require.False(s, ended())
					c.Sleep(down + 5*time.Second + sweep)
					require.True(s, ended())
				})
			})
		}
	}
}

func TestAJoinerCannotTakeTheNameOfARestingMember(t *testing.T) {
	name := func(int) string { return "a" }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Name: name}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(5 * time.Minute)

		c.Start(c.Add())
		c.Sleep(20 * time.Second)
		require.Equal(c.T, stele.Removed, c.Node(1).Readiness().Code, c.Node(1).Readiness().Reason)
		require.Len(c.T, c.Node(0).Members(), 1)
	})
}

func TestACleanStopEndsARest(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		feature.On(c.T, c.Node(0)).Create("t", stele.TopicConfig{})
		c.Sleep(10 * time.Minute)

		stopped := time.Now()
		c.Close(0)
		c.SetClock(0, -year)
		c.StartAll()

		s := feature.On(c.T, c.Node(0))
		s.Write("t", 0, stele.Record{})
		r, err := c.Node(0).NewTopicReader(s.Ctx, stele.TopicReaderConfig{Topics: []string{"t"}, StopAtEnd: true})
		require.NoError(c.T, err)
		defer r.Close()

		for _, err := range r.Records(s.Ctx) {
			require.NoError(c.T, err)
		}
		require.WithinDuration(c.T, stopped, r.AppendTime(), 10*time.Second)
	})
}
