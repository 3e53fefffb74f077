//go:build integration

package clienttest

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/lease"
)

// A habit tests a call that looks right to a user of net/http or database/sql. Its cluster has the topic "t".
type habit struct {
	*feature.Fixture
	caller *stele.Node // node 0, or a client

	memberLog, callerLog         *observer.ObservedLogs // the warnings of node 0 and of the caller
	memberMetrics, callerMetrics *prometheus.Registry
}

// onMemberAndClient runs a test for both kinds of caller.
func onMemberAndClient(t *testing.T, nodes int, test func(*habit)) {
	for _, kind := range []string{"member", "client"} {
		t.Run(kind, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) { test(startHabit(t, nodes, kind == "client")) })
		})
	}
}

func startHabit(t *testing.T, nodes int, client bool) *habit {
	core, log := observer.New(zap.WarnLevel)
	h := &habit{memberLog: log, memberMetrics: prometheus.NewRegistry()}
	h.Fixture = feature.Start(t, nodes, func(cfg *stele.Config) {
		if cfg.Name == "node-0" {
			cfg.Logger = zap.New(core)
			cfg.Metrics = h.memberMetrics
		}
	})
	h.Allow(time.Hour)
	h.Create("t", stele.TopicConfig{})

	h.caller = h.Node(0)
	h.callerLog = h.memberLog
	h.callerMetrics = h.memberMetrics
	if client {
		core, log := observer.New(zap.WarnLevel)
		h.callerLog = log
		h.callerMetrics = prometheus.NewRegistry()
		h.caller = h.Connect(func(cfg *stele.ClientConfig) {
			cfg.Logger = zap.New(core)
			cfg.Metrics = h.callerMetrics
		})
	}
	return h
}

// canceled returns the context of a request that has ended.
func (h *habit) canceled() context.Context {
	ctx, cancel := context.WithCancel(h.Ctx)
	cancel()
	return ctx
}

// cutOff parts the caller from the majority of three nodes.
func (h *habit) cutOff() {
	if h.caller == h.Node(0) {
		h.Partition(0)
	} else {
		h.CutClient(h.caller)
	}
}

// problem returns the details of the listed problems with a code.
func (h *habit) problem(code string) (details string) {
	for _, p := range must(h.Current().Problems(h.Ctx)) {
		if p.Code == code {
			details += p.Detail + "\n"
		}
	}
	return details
}

func TestALeaseIsReleasedWithAContextThatHasEnded(t *testing.T) {
	onMemberAndClient(t, 3, func(h *habit) {
		leases := must(lease.Open(h.Ctx, h.caller, "locks", lease.Config{}))
		acquire := func() *lease.Lease { return must(leases.Acquire(h.Ctx, "a", lease.Options{TTL: time.Minute})) }

		held := acquire()
		require.NoError(h, held.Release(held.Context()))
		require.ErrorIs(h, errOf(leases.Holder(h.Ctx, "a")), lease.ErrNotHeld)

		require.NoError(h, acquire().Release(h.canceled()))
		require.ErrorIs(h, errOf(leases.Holder(h.Ctx, "a")), lease.ErrNotHeld)

		next := acquire()
		require.NoError(h, held.Release(held.Context()))
		require.NoError(h, errOf(leases.Holder(h.Ctx, "a")), "an old holder releases nothing")

		h.cutOff()
		began := time.Now()
		err := next.Release(h.canceled())
		require.ErrorIs(h, err, context.Canceled)
		require.Equal(h, stele.OutcomeUnknown, stele.OutcomeOf(err))
		require.Equal(h, 5*time.Second, time.Since(began))
	})
}

func TestRetriesAndDeadLettersGetTheOriginalRecord(t *testing.T) {
	text := func(r stele.Record) string {
		return string(r.Key) + " " + string(r.Value) + " " + r.Headers[0].Key + " " + string(r.Headers[0].Value)
	}

	onMemberAndClient(t, 1, func(h *habit) {
		h.Create("dead", stele.TopicConfig{})
		original := stele.Record{Key: []byte("key"), Value: []byte("cipher"), Headers: []stele.Header{{Key: "nonce", Value: []byte("7")}}}
		h.Write("t", 0, original)

		consumer := must(h.caller.NewConsumer(h.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t"}, DeadLetter: "dead", MaxAttempts: 2}))
		var seen []string
		err := consumer.Run(h.Within(10*time.Second), func(_ context.Context, r stele.ConsumerRecord) error {
			seen = append(seen, text(r.Record))
			clear(r.Key)
			clear(r.Value)
			clear(r.Headers[0].Value)
			r.Headers[0].Key = "used"
			return io.EOF
		})
		require.ErrorIs(h, err, context.DeadlineExceeded)

		require.Equal(h, []string{text(original), text(original)}, seen)
		require.Equal(h, text(original), text(h.Read("dead")[0].Record))
	})
}

func TestATransformThatIsRepeatedGetsTheOriginalRecord(t *testing.T) {
	runLimited(t, mib, func(f *limited) {
		f.Create("out", stele.TopicConfig{})
		f.Write("t", 0, feature.Words("small large")...)

		var seen []string
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"t"}}
		err := f.Current().Transform(f.Within(5*time.Second), cfg, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			seen = append(seen, string(r.Value))
			clear(r.Value)
			return tx.Produce(ctx, "out", f.noise(100+int(r.Offset)*600<<10)) // the second needs a transaction of its own
		})
		require.ErrorIs(f, err, context.DeadlineExceeded)
		require.Equal(f, []string{"small", "large", "large"}, seen)
	})
}

// reject turns new jobs into dead letters in the topic "dead", which has none.
func (h *habit) reject(q *stele.Queue, words string) {
	h.Write("t", 0, feature.Words(words)...)
	require.NoError(h, q.Reject(h.Ctx, must(q.Receive(h.Ctx, 100))...))
	h.Until("the letters have arrived", func() bool { return h.Text("dead") == words })
	require.Equal(h, len(strings.Fields(words)), must(q.CountLetters(h.Ctx)))
}

func TestSetConfigWithOneFieldHidesNoDeadLetters(t *testing.T) {
	longtest.SkipSlow(t)
	onMemberAndClient(t, 1, func(h *habit) {
		h.Create("dead", stele.TopicConfig{})
		h.Create("other", stele.TopicConfig{})
		q := must(h.caller.CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead"}))
		h.reject(q, "a")

		require.NoError(h, q.SetConfig(h.Ctx, stele.QueueConfig{DeadLetter: "dead", Timeout: time.Hour}))
		require.Zero(h, h.callerLog.FilterMessageSnippet("SetConfig").Len(), "nothing was reset")

		require.NoError(h, q.SetConfig(h.Ctx, stele.QueueConfig{Timeout: time.Minute}))
		require.Empty(h, must(q.Status(h.Ctx)).Config.DeadLetter)
		lines := h.callerLog.FilterMessageSnippet("SetConfig").All()
		require.Len(h, lines, 1)
		require.ElementsMatch(h, []string{"DeadLetter was dead", "MaxAttempts was 5"}, lines[0].ContextMap()["reset"])
		virtual.Sleep(time.Second)
		require.Contains(h, h.problem("dead_letters_waiting"), "they wait in dead")

		// Neither further switches nor a restart forget them.
		require.NoError(h, q.SetConfig(h.Ctx, stele.QueueConfig{DeadLetter: "other"}))
		require.NoError(h, q.SetConfig(h.Ctx, stele.QueueConfig{}))
		h.Restart(0)
		virtual.Sleep(150 * time.Second)
		require.Contains(h, h.problem("dead_letters_waiting"), "they wait in dead")

		q = must(h.Node(0).OpenQueue(h.Ctx, "t", "q"))
		require.NoError(h, q.SetConfig(h.Ctx, stele.QueueConfig{DeadLetter: "dead"}))
		require.Equal(h, 1, must(q.Redrive(h.Ctx)))

		// The topic that had no letters is no longer read.
		h.Write("other", 0, h.Read("dead")[0].Record)
		require.NoError(h, q.SetConfig(h.Ctx, stele.QueueConfig{}))
		virtual.Sleep(time.Second)
		require.Empty(h, h.problem("dead_letters_waiting"))
	})
}

func TestDeadLettersThatReachTheirRetentionAreCounted(t *testing.T) {
	longtest.SkipSlow(t)
	onMemberAndClient(t, 1, func(h *habit) {
		h.Create("dead", stele.TopicConfig{Retention: stele.Retention{Age: 20 * time.Second}})
		q := must(h.caller.CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead"}))
		virtual.Sleep(15 * time.Second) // the next count is after the removal
		h.reject(q, "a b c")
		require.NoError(h, q.DiscardLetter(h.Ctx, 1))

		virtual.Sleep(2 * time.Minute)
		require.Empty(h, h.Text("dead"))
		require.Empty(h, h.problem("dead_letters_waiting"))
		require.EqualValues(h, 2, metric(h.memberMetrics, "stele_queue_dead_letters_removed_total"), "a discarded letter does not wait")

		lines := h.memberLog.FilterFieldKey("dead_letter_topic").All()
		require.Len(h, lines, 1)
		require.EqualValues(h, 2, lines[0].ContextMap()["letters"])

		// This letter comes and goes between two counts.
		h.Write("t", 0, feature.Words("d")...)
		require.NoError(h, q.Reject(h.Ctx, must(q.Receive(h.Ctx, 1))...))
		virtual.Sleep(time.Minute)
		require.Equal(h, 1, h.memberLog.FilterFieldKey("dead_letter_topic").FilterField(zap.Int64("records", 1)).Len())
	})
}

func TestDeleteFinishedOnTheTopicOfAGroupIsLogged(t *testing.T) {
	onMemberAndClient(t, 1, func(h *habit) {
		warned := func() (groups []string) {
			virtual.Sleep(31 * time.Second)
			for _, line := range h.memberLog.FilterMessageSnippet("DeleteFinished").All() {
				groups = append(groups, line.ContextMap()["group"].(string))
			}
			return groups
		}

		h.Create("jobs", stele.TopicConfig{})
		must(h.caller.CreateQueue(h.Ctx, "jobs", "q", stele.QueueConfig{DeleteFinished: true}))
		q := must(h.caller.CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{}))
		must(h.caller.NewConsumer(h.Ctx, stele.ConsumerConfig{Group: "earlier", Topics: []string{"t"}}))
		require.Empty(h, warned(), "either alone is harmless")

		require.NoError(h, q.SetConfig(h.Ctx, stele.QueueConfig{DeleteFinished: true}))
		require.Equal(h, []string{"earlier"}, warned())

		must(h.caller.NewConsumer(h.Ctx, stele.ConsumerConfig{Group: "later", Topics: []string{"jobs"}}))
		require.Equal(h, []string{"earlier", "later"}, warned(), "each is logged once")
	})
}
