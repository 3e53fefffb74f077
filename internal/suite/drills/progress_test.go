//go:build integration

package drills

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/service"
)

// A taker is a row of the table: something that takes work, and what each behavior of it must cause.
type taker struct {
	name    string
	setup   func(*process, *service.Service) error
	needs   string        // the topic that is absent, if the taker itself cannot be
	slow    time.Duration // an attempt that is slow but healthy
	faults  [len(faults)]verdict
	healthy []behavior
}

var faults = [...]behavior{fails, failsSlowly, hangs, timesOut, panics, kills, absent, denied}

// A verdict is a code that must be listed in time.
type verdict struct {
	code    string
	minutes time.Duration
}

var (
	cannot     = verdict{} // the taker cannot behave so
	unseen     = verdict{} // no member knows that work is due; see "What has no code" in the manual
	job        = verdict{"jobs_failing", 15}
	stuck      = verdict{"record_failing", 3}
	lettered   = verdict{"group_dead_lettering", 15}
	crashing   = verdict{"consumers_crashing", 15}
	losing     = verdict{"group_losing_records", 15}
	worker     = verdict{"worker_failing", 5}
	hung       = verdict{"handler_hung", 70}
	blocked    = verdict{"handler_hung", 15}
	stopped    = verdict{"machine_stopped", 2}
	refused    = verdict{"calls_failing", 5}
	restarting = verdict{"node_crashing", 15} // whatever kills a member; only a worker can be staged to do so
	callback   = verdict{"callback_failing", 15}
)

var takers = []taker{{
	name:    "queue",
	setup:   (*process).takeJobs,
	slow:    50 * time.Minute,
	faults:  [...]verdict{job, job, hung, {"jobs_failing", 70}, job, job, {"jobs_waiting", 6}, worker},
	healthy: []behavior{slow, snoozes, paused, flaky, slowFlaky, deployed},
}, {
	name:    "group",
	setup:   consumeWith(""),
	slow:    50 * time.Minute,
	faults:  [...]verdict{stuck, stuck, hung, {"record_failing", 25}, stuck, crashing, losing, worker},
	healthy: []behavior{slow, snoozes, flaky, slowFlaky, deployed},
}, {
	name:    "group with dead letters",
	setup:   consumeWith("out"),
	faults:  [...]verdict{lettered, stuck, hung, lettered, lettered, crashing, losing, worker},
	healthy: []behavior{snoozes, flaky},
}, {
	name:    "group that polls",
	setup:   (*process).poll,
	slow:    10 * time.Minute,
	faults:  [...]verdict{worker, worker, hung, cannot, worker, crashing, losing, worker},
	healthy: []behavior{slow, paused},
}, {
	name:    "worker",
	setup:   (*process).loop,
	faults:  [...]verdict{worker, worker, unseen, worker, worker, restarting, unseen, worker},
	healthy: []behavior{flaky, slowFlaky, deployed},
}, {
	name:    "state machine",
	setup:   (*process).apply,
	needs:   "_stele.state.m",
	slow:    5 * time.Minute,
	faults:  [...]verdict{stopped, stopped, blocked, cannot, stopped, unseen, refused, stopped},
	healthy: []behavior{slow, flaky},
}, {
	name:   "producer",
	setup:  (*process).produce,
	needs:  "out",
	faults: [...]verdict{cannot, cannot, cannot, cannot, cannot, cannot, refused, refused},
}, {
	name:   "transactor",
	setup:  (*process).transact,
	needs:  "out",
	faults: [...]verdict{cannot, cannot, cannot, cannot, cannot, cannot, refused, refused},
}, {
	name:   "store",
	setup:  (*process).put,
	needs:  "_stele.kv.keys",
	faults: [...]verdict{cannot, cannot, cannot, cannot, cannot, cannot, refused, refused},
}, {
	name:   "delivery", // deliveryDrills has those that time out
	setup:  (*process).deliver,
	needs:  "out",
	faults: [...]verdict{cannot, cannot, cannot, cannot, cannot, cannot, {"delivery_failing", 5}, cannot},
}, {
	name:    "producer callback",
	setup:   (*process).produceAsync,
	slow:    5 * time.Minute,
	faults:  [...]verdict{cannot, cannot, blocked, cannot, callback, unseen, cannot, cannot},
	healthy: []behavior{slow},
}, {
	name:    "event callback",
	setup:   (*process).causeEvents,
	slow:    45 * time.Second,
	faults:  [...]verdict{cannot, cannot, blocked, cannot, callback, unseen, cannot, cannot},
	healthy: []behavior{slow},
}}

// onBoth runs a case on members and on a client.
func onBoth(t *testing.T, k taker, b behavior, test func(*stage)) {
	for _, place := range []string{"member", "client"} {
		if b == denied && place == "member" {
			continue // a member has all rights
		}
		t.Run(fmt.Sprint(k.name, "/", b, "/", place), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) { test(startStage(t, k, b, place == "client")) })
		})
	}
}

func (s *stage) problems() []stele.Problem {
	all, err := s.step().Problems(s.Ctx)
	require.NoError(s, err)
	return all
}

func hasCode(all []stele.Problem, code string) bool {
	return slices.ContainsFunc(all, func(p stele.Problem) bool { return p.Code == code })
}

func TestWorkThatStopsIsListedUntilItsAdviceIsFollowed(t *testing.T) {
	longtest.Skip(t)
	startShell(t)
	for _, k := range takers {
		for i, want := range k.faults {
			if want.code != "" {
				onBoth(t, k, faults[i], func(s *stage) { s.expect(want) })
			}
		}
	}
}

// await returns the first problem with a code, which must be listed in time.
func (s *stage) await(want verdict) stele.Problem {
	var all []stele.Problem
	listed := func() bool {
		all = s.problems()
		return hasCode(all, want.code)
	}

	began := time.Now()
	ok := virtual.Until(want.minutes*time.Minute, 15*time.Second, listed)
	require.True(s, ok, "no %s in %+v", want.code, all)
	require.LessOrEqual(s, time.Since(began), want.minutes*time.Minute)
	s.Logf("%s after %v", want.code, time.Since(began).Round(time.Second))
	return all[slices.IndexFunc(all, func(p stele.Problem) bool { return p.Code == want.code })]
}

func (s *stage) expect(want verdict) {
	if s.taker.name == "event callback" && s.behavior == hangs && !s.onClient {
		want.code = "node_degraded"
	}
	if want == restarting && s.onClient {
		s.Skip("a client has no lasting identity")
	}
	s.await(want)

	var all []stele.Problem
	if s.behavior == hangs {
		virtual.Sleep(7 * time.Minute)
		all = s.problems()
		require.True(s, hasCode(all, want.code))
		require.False(s, hasCode(all, "jobs_waiting"), "nothing advises to delete the queue")
	}

	before := s.successes.Load()
	s.followAdvice(want.code)
	recovered := func() bool {
		all = s.problems()
		return len(all) == 0 && s.successes.Load() > before
	}
	ok := virtual.Until(4*time.Minute, 15*time.Second, recovered)
	require.True(s, ok, "%d successes, and the problems %+v", s.successes.Load()-before, all)
}

func TestHealthyBehaviorIsNeverListed(t *testing.T) {
	longtest.Skip(t)
	for _, k := range takers {
		for _, b := range k.healthy {
			onBoth(t, k, b, func(s *stage) {
				d := 16 * time.Minute
				if b == slow {
					d += k.slow
				}
				s.expectSilence(d)
			})
		}
	}
}

func (s *stage) expectSilence(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); virtual.Sleep(15 * time.Second) {
		require.Empty(s, s.problems())
	}
	require.Equal(s, s.behavior != paused, s.calls.Load() > 0, "the taker is called unless it is paused")
}

func takerNamed(name string) taker {
	return takers[slices.IndexFunc(takers, func(k taker) bool { return k.name == name })]
}

func TestASnoozeInAGroupIsNoProblem(t *testing.T) {
	virtual.Test(t, func(t *testing.T) { startStage(t, takerNamed("group"), snoozes, false).expectSilence(2 * time.Minute) })
}

// progressDrills has one case of the table for each of its own codes, for the shorter suites.
var progressDrills = []drill{
	staged("queue", fails, job, stele.ProblemSubject{Topic: "t", Queue: "q"}, "wrong password"),
	staged("group with dead letters", fails, lettered, stele.ProblemSubject{Topic: "t", Group: "g"}, "wrong password"),
	staged("group", absent, losing, stele.ProblemSubject{Topic: "t", Group: "g"}, "now starts at"),
	staged("group", kills, crashing, stele.ProblemSubject{Topic: "t", Group: "g", HasRecord: true}, "without a commit"),
	staged("worker", failsSlowly, worker, stele.ProblemSubject{Worker: "loop"}, "wrong password"),
	staged("state machine", fails, stopped, stele.ProblemSubject{Topic: "_stele.state.m"}, "wrong password"),
	staged("producer", absent, refused, stele.ProblemSubject{Topic: "out"}, "deleted"),
	staged("event callback", hangs, blocked, stele.ProblemSubject{Worker: "callback Events"}, "blocked"),
	staged("producer callback", panics, callback, stele.ProblemSubject{Worker: "callback ProduceAsync"}, ""),
}

func staged(taker string, b behavior, want verdict, subject stele.ProblemSubject, detail string) drill {
	return drill{
		code:    want.code,
		subject: subject,
		detail:  detail,
		longer:  (want.minutes - 2) * time.Minute,
		skip:    longtest.SkipSlow,
		restarting: func(t *testing.T) (func() *stele.Node, func()) {
			s := startStage(t, takerNamed(taker), b, true)
			return s.step, func() { s.followAdvice(want.code) }
		},
	}
}

func TestClientsGetNoErrorsOfJobs(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := startStage(t, takerNamed("queue"), fails, false)
		s.problems()
		virtual.Sleep(time.Minute)

		report := func(asker *stele.Node) string {
			r, err := asker.Internals().Status().Ask(s.Ctx, s.Node(0).Status().Node)
			require.NoError(t, err)
			return fmt.Sprint(r)
		}
		require.Contains(t, report(s.Node(0)), errPassword.Error())
		require.NotContains(t, report(s.Connect()), errPassword.Error())
	})
}

func TestANewTopicIsNoProblem(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		virtual.Sleep(15 * time.Second)
		creating, created := context.WithCancel(f.Ctx)
		go func() {
			defer created()
			_, _ = f.Node(0).CreateTopic(f.Ctx, "t", stele.TopicConfig{Partitions: 8})
		}()

		meta := f.Node(0).Internals().Parts.Meta
		for creating.Err() == nil {
			_, changed := meta.Watch()
			all, err := f.Node(0).Problems(f.Ctx)
			require.NoError(f, err)
			require.Empty(f, all)
			select {
			case <-changed:
			case <-time.After(time.Millisecond):
			}
		}
		f.OK(meta.Topic("t"))
	})
}

func TestAnAcceptedProblemIsListedButNotCounted(t *testing.T) {
	registry := prometheus.NewRegistry()
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Allow(time.Hour)
		f.Create("t", stele.TopicConfig{})
		f.Write("t", 0, feature.Words("a")...)
		f.OK(f.Node(0).CreateQueue(f.Ctx, "t", "nightly", stele.QueueConfig{}))
		f.OK(f.Node(0).CreateQueue(f.Ctx, "t", "urgent", stele.QueueConfig{}))
		virtual.Sleep(6 * time.Minute)

		require.Equal(f, 1.0, testcluster.Gathered(t, registry, "stele_problems"))
		for _, node := range []*stele.Node{f.Node(0), f.Connect()} {
			all, err := node.Problems(f.Ctx)
			require.NoError(f, err)
			require.Len(f, all, 2)
			require.Equal(f, "urgent false nightly true",
				fmt.Sprintf("%s %v %s %v", all[0].Subject.Queue, all[0].Accepted, all[1].Subject.Queue, all[1].Accepted))
		}
	}, func(cfg *stele.Config) {
		cfg.Metrics = registry
		cfg.AcceptedProblems = []string{"jobs_waiting,topic=t,queue=nightly"}
	})
}
