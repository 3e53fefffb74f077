//go:build integration

package clustertest

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

// withJob adds a job that a queue postpones.
func (c *countdown) withJob(name string) *countdown {
	topic := name + "-jobs"
	c.Create(topic, stele.TopicConfig{Partitions: 1})
	c.Write(topic, 0, stele.Record{})
	q, err := c.Current().CreateQueue(c.Ctx, topic, "q", stele.QueueConfig{})
	require.NoError(c, err)
	jobs, err := q.Receive(c.Ctx, 1)
	require.NoError(c, err)
	require.NoError(c, q.Nack(c.Ctx, time.Until(c.due), jobs...))

	c.ended["job"] = func() bool {
		q, err := c.Current().OpenQueue(c.Ctx, topic, "q")
		require.NoError(c, err)
		jobs, err := q.ReceiveWithin(c.Ctx, 1, 500*time.Millisecond)
		require.NoError(c, err)
		return len(jobs) > 0
	}
	return c
}

func TestDowntimeCountsAfterAFastClockWasCorrected(t *testing.T) {
	longtest.SkipSlow(t)
	for _, ran := range []time.Duration{time.Minute, 6 * time.Minute} {
		t.Run(fmt.Sprint("after ", ran), func(t *testing.T) {
			runIn(t, 2035, 3, func(s site) {
				s.setClocks(8 * time.Hour)
				virtual.Sleep(15 * time.Second)
				s.outage(time.Second, 0)
				virtual.Sleep(ran)
				over, left := s.all("over", time.Hour).withJob("over"), s.deadlines("left", 15*time.Hour).withJob("left")
				s.outage(14*time.Hour, 0)
				require.True(s, over.ended["TTL"]())
				virtual.Sleep(sweep)
				over.require(true)
				left.require(false)
			})
		})
	}
}

// replace restores a backup into a new cluster whose clock is off.
func (s site) replace(offset time.Duration, piped bool) {
	var file bytes.Buffer
	s.OK(backup.Write(s.Ctx, s.Connect(), &file, backup.Config{}))
	s.Kill(0)

	*s.Fixture = *feature.Start(s.TB, 1)
	s.setClocks(offset)
	virtual.Sleep(3 * time.Second)
	var r io.Reader = bytes.NewReader(file.Bytes())
	if piped {
		r = &file
	}
	s.OK(backup.Restore(s.Ctx, s.Current(), backup.RestoreConfig{}, r))
}

func TestDurationsSurviveARestoreWithSlowClocks(t *testing.T) {
	longtest.SkipSlow(t)
	for name, correct := range map[string]func(site){
		"corrected while it runs": func(s site) { s.setClocks(0) },
		"by a restart":            func(s site) { s.outage(time.Second, 0) },
		"by the next restore":     func(site) {},
	} {
		t.Run(name, func(t *testing.T) {
			runIn(t, 2035, 1, func(s site) {
				const d = 2 * time.Minute
				before := s.all("before", d).withJob("before")
				s.replace(-30*day, false)
				meanwhile := s.all("meanwhile", d).withJob("meanwhile")
				virtual.Sleep(15 * time.Second)
				correct(s)
				virtual.Sleep(5 * time.Second)
				piped := name == "by a restart"
				s.replace(0, piped)
				if piped {
					delete(meanwhile.ended, "window") // the IDs are loaded before the last archive is known
				}
				replaced := time.Now()
				delete(before.ended, "grace") // backups have no deleted topics
				delete(meanwhile.ended, "grace")

				virtual.Sleep(time.Until(before.due) - 5*time.Second)
				before.require(false)
				meanwhile.require(false)
				virtual.Sleep(time.Until(replaced.Add(d + time.Minute + sweep))) // a child topic looks at the time once a minute
				before.require(true)
				meanwhile.require(true)
			})
		})
	}
}

func TestRestoredDeadlinesPassWhileTheClocksStaySlow(t *testing.T) {
	longtest.SkipSlow(t)
	runIn(t, 2035, 1, func(s site) {
		restored := s.deadlines("restored", 6*time.Minute)
		virtual.Sleep(5 * time.Minute) // a timer that starts again at the restore is then too late
		s.replace(-30*day, false)
		restored.require(false)

		virtual.Sleep(time.Minute + sweep)
		restored.require(true)
	})
}

func TestARestoreKeepsAppendTimesThatWereSetBack(t *testing.T) {
	longtest.SkipSlow(t)
	runIn(t, 2035, 1, func(s site) {
		s.Create("t", stele.TopicConfig{Partitions: 1})
		offsets := []time.Duration{0, 8 * time.Hour, 0, 0, time.Hour, 0}
		for _, offset := range offsets {
			s.setClocks(offset)
			virtual.Sleep(2 * time.Minute)
			s.Write("t", 0, stele.Record{Value: make([]byte, 300<<10)}) // so that some start a chunk and others do not
		}

		appendTimes := func() (times []int64) {
			r, err := s.Current().NewReader(s.Ctx, stele.TopicPartition{Topic: "t"}, stele.FromStart())
			require.NoError(s, err)
			defer r.Close()
			for len(times) < len(offsets) {
				view, err := r.Fetch(s.Ctx, 1<<20)
				require.NoError(s, err)
				for view.Next() {
					times = append(times, view.AppendTime().UnixMilli())
				}
			}
			return times
		}
		want := appendTimes()
		require.Less(s, want[2], want[1])
		require.Less(s, want[5], want[4])

		s.replace(0, false)
		require.Equal(s, want, appendTimes())
	})
}

func TestAKeyHasExpiredForWhicheverCallComesFirst(t *testing.T) {
	for name, first := range map[string]func(site, *kv.Store, kv.Revision){
		"Create": func(s site, keys *kv.Store, _ kv.Revision) { s.OK(keys.Create(s.Ctx, "k", nil)) },
		"Update": func(s site, keys *kv.Store, r kv.Revision) {
			require.ErrorIs(s, feature.ErrOf(keys.Update(s.Ctx, "k", nil, r)), kv.ErrConflict)
		},
		"Update by a client": func(s site, _ *kv.Store, r kv.Revision) {
			keys, err := kv.Open(s.Ctx, s.Connect(), "keys", kv.Config{})
			require.NoError(s, err)
			require.ErrorIs(s, feature.ErrOf(keys.Update(s.Ctx, "k", nil, r)), kv.ErrConflict)
		},
		"DeleteIf": func(s site, keys *kv.Store, r kv.Revision) {
			require.ErrorIs(s, keys.DeleteIf(s.Ctx, "k", r), kv.ErrConflict)
		},
		"Check": func(s site, keys *kv.Store, _ kv.Revision) {
			s.OK(keys.Commit(s.Ctx, kv.Put("other", nil), kv.Check("0", 0), kv.Check("k", 0)))
		},
		"DeletePrefix": func(s site, keys *kv.Store, _ kv.Revision) {
			deleted, err := keys.DeletePrefix(s.Ctx, "k")
			require.NoError(s, err)
			require.Equal(s, 1, deleted)
		},
		"List": func(s site, keys *kv.Store, _ kv.Revision) {
			page, err := keys.List(s.Ctx, "k", kv.ListConfig{})
			require.NoError(s, err)
			require.Len(s, page.Entries, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "Update" {
				longtest.SkipSlow(t)
			}
			run(t, 3, func(s site) {
				ops := []kv.Op{kv.Put("k", nil).WithTTL(time.Minute), kv.Put("kept", nil)}
				for i := range 1000 { // these take several commands to expire, and go first
					ops = append(ops, kv.Put(fmt.Sprint(i), nil).WithTTL(time.Minute))
				}
				revision, err := s.keys().Commit(s.Ctx, ops...)
				require.NoError(s, err)
				s.outage(day, 0)
				first(s, s.keys(), revision)
			})
		})
	}
}
