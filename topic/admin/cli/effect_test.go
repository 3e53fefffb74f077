//go:build integration

package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/server"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// An operator runs commands on a cluster of one node.
type operator struct {
	*testing.T
	*lone
}

func newOperator(t *testing.T) operator {
	o := operator{t, startLone(t)}
	o.waitVersion(t)
	return o
}

// words splits a command line as a shell does, if only single quotes are used.
func words(line string) (all []string) {
	for _, word := range regexp.MustCompile(`(?:'[^']*'|\\'|[^ '])+`).FindAllString(line, -1) {
		all = append(all, strings.NewReplacer(`'\''`, "'", "'", "").Replace(word))
	}
	return all
}

func (o operator) run(in io.Reader, command string) (code int, out, errs string) {
	return runHere(o.Context(), in, append(words(command), "-http", o.url)...)
}

func (o operator) out(command string) string {
	o.Helper()
	return mustRun(o.T, "", append(words(command), "-http", o.url)...)
}

func (o operator) fails(command, why string) {
	o.Helper()
	code, _, errs := o.run(nil, command)
	require.Equal(o, 1, code, "%s: %s", command, errs)
	require.Contains(o, errs, why, command)
}

// effect runs a command after its dry run, and returns the effect that both report.
func (o operator) effect(command string) (e api.Effect) {
	o.Helper()
	require.NoError(o, json.Unmarshal([]byte(o.out(command+" -dry-run -json")), &e))
	code, out, errs := o.run(nil, command+" -json")
	require.Zero(o, code, "%s: %s", command, errs)
	var result api.WithEffect
	require.NoError(o, json.Unmarshal([]byte(out), &result))
	require.Equal(o, &e, result.Effect, "the dry run of %s has changed something, or was wrong", command)
	if e.Harmless {
		require.Empty(o, errs, command)
	} else {
		require.Equal(o, e.Text("cluster"), errs, command)
	}

	for i, undo := range e.Undo {
		var found bool
		e.Undo[i], found = strings.CutSuffix(undo, " -http "+o.url)
		require.True(o, found, "%s goes to another cluster", undo)
	}
	return e
}

func (o operator) undo(e api.Effect) {
	o.Helper()
	require.NotEmpty(o, e.Undo, e.Summary)
	for _, command := range e.Undo {
		o.out(command)
	}
}

func (o operator) says(e api.Effect, lines ...string) {
	o.Helper()
	for _, line := range lines {
		require.Contains(o, e.Text("stele"), line)
	}
}

func (o operator) produce(topic string, partition, n int) {
	mustRun(o.T, strings.Repeat("v\n", n), "produce", "-topic", topic, "-partition", fmt.Sprint(partition), "-http", o.url)
}

func (o operator) queue(topic, name string) stele.QueueStatus {
	q, err := o.node.OpenQueue(o.Context(), topic, name)
	require.NoError(o, err)
	status, err := q.Status(o.Context())
	require.NoError(o, err)
	return status
}

// settle leases the next n jobs of a queue, and passes them to f.
func (o operator) settle(topic, name string, n int, f func(*stele.Queue, context.Context, ...stele.QueueMessage) error) {
	q, err := o.node.OpenQueue(o.Context(), topic, name)
	require.NoError(o, err)
	for n > 0 {
		jobs, err := q.Receive(o.Context(), n)
		require.NoError(o, err)
		require.NoError(o, f(q, o.Context(), jobs...))
		n -= len(jobs)
	}
}

func TestAWrongSeekIsUndoneExactly(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 3")
	for p := range 3 {
		o.produce("t", p, 100)
	}
	created := o.effect("group reset -group g -topic t -to 0=12,1=90")
	o.says(created, "creates the group g", "undo: stele group delete -group g")
	before := o.out("group describe -group g")

	e := o.effect("group seek -group g -topic t -to 81")
	o.says(e, "3 of the 3 partitions", "records skipped: 150\n", "records consumed again: 9\n", "old offsets in t: 0=12,1=90,2=start\n")
	require.NotEqual(t, before, o.out("group describe -group g"))
	o.undo(e)
	require.Equal(t, before, o.out("group describe -group g"))

	o.says(o.effect("group seek -group g -topic t -partition 0 -to 12"), "1 of the 3 partitions", "-to 0=12\n")
	for to, why := range map[string]string{
		"0=1,1=101": "out of range", "0=1,3=1": "partition", "0=1,0=2": "want start", "0=1,1=": "want start", "0=1,5": "want start", "0=1 -partition 0": "omit partition",
	} {
		o.fails("group seek -group g -topic t -to "+to, why)
		o.fails("group seek -group g -topic t -dry-run -to "+to, why)
	}
	require.Equal(t, before, o.out("group describe -group g"), "a list is applied whole or not at all")

	e = o.effect("group delete -group g")
	o.says(e, "consumed records that are still stored: 102\n", "records not yet consumed: 198\n")
	o.undo(e)
	require.Equal(t, before, o.out("group describe -group g"))
}

func TestDeletingAQueueOrItsLetters(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic hooks -partitions 1")
	o.out("create -topic failed -partitions 1")
	o.out("queue create -topic hooks -name send -dead-letter failed -retry-delay 5s")
	o.produce("hooks", 0, 900)
	o.settle("hooks", "send", 2, (*stele.Queue).Reject)
	o.settle("hooks", "send", 893, (*stele.Queue).Ack)
	require.Eventually(t, func() bool { return o.queue("hooks", "send").DeadLettered == 2 }, time.Minute, 10*time.Millisecond)
	before := o.queue("hooks", "send")

	e := o.effect("delete -topic failed -grace 1h")
	o.says(e, "records deleted: 2\n", "affects: the queue send of hooks, which loses its dead-letter topic and the letters that wait there: 2\n")
	o.undo(e)
	require.Contains(t, o.out("trim -topic failed -partition 0 -before 1 -dry-run"), "the queue send of hooks, which loses dead letters that wait: 1\n")
	require.Contains(t, o.out("configure -topic failed -compact -dry-run"),
		"affects: the queue send of hooks, which cannot use a compacted dead-letter topic, and may lose the letters that wait there: 2\n")
	require.NotContains(t, o.out("configure -topic failed -keep-age 1h -dry-run"), "affects")

	e = o.effect("queue configure -topic hooks -name send -dead-letter ''")
	o.says(e, "dead letters left in failed: 2\n")
	o.undo(e)
	require.Equal(t, before.Config, o.queue("hooks", "send").Config)
	require.Contains(t, o.out("queue configure -topic hooks -name send -delete-finished -dry-run"), "records deleted: 895\n")

	for from, want := range map[string]string{"start": "skipped: 0\n  finished jobs delivered again: 895\n", "end": "skipped: 5\n  finished jobs delivered again: 0\n"} {
		e = o.effect("queue replay -topic hooks -name send -drop-jobs -from " + from)
		o.says(e, want)
		o.undo(e)
		require.EqualValues(t, 5, o.queue("hooks", "send").Depth)
	}

	o.out("queue pause -topic hooks -name send")
	e = o.effect("queue delete -topic hooks -name send -drop-jobs")
	o.says(e, "unfinished jobs dropped: 5\n", "stored records that a new queue delivers: 900\n", "dead letters left in failed: 2\n")
	o.undo(e)
	after := o.queue("hooks", "send")
	require.Equal(t, []any{before.Config, int64(5), true}, []any{after.Config, after.Depth, after.Paused})

	o.says(o.effect("queue cancel -topic hooks -name send -partition 0 -offset 899"), "drops the job 0/899")
	o.fails("queue cancel -topic hooks -name send -partition 0 -offset 900 -dry-run", "no such job")
	o.says(o.effect("resize -topic hooks -partitions 2"), "old partitions: 1")
	o.fails("queue replay -topic hooks -name send -from 0=1", "lacks partition 1")
}

func TestStoresGiveTheirOldValues(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	o := newOperator(t)
	store, err := kv.Open(t.Context(), o.node, "s", kv.Config{})
	require.NoError(t, err)
	_, err = store.Commit(t.Context(), kv.Put("a/1", []byte("it's one")), kv.Put("a/2", nil), kv.Put("b", []byte("stays")))
	require.NoError(t, err)
	e := o.effect("kv delete -store s -prefix a/")
	o.says(e, "keys deleted: 2\n", "old a/1: it's one\n")
	require.True(t, o.effect("kv delete -store s -prefix a/").Harmless)
	o.undo(e)
	require.Equal(t, "it's one\n\n", o.out("kv get -store s -key a/1")+o.out("kv get -store s -key a/2"))

	o.out("create -topic t")
	_, err = schedule.Open(t.Context(), o.node, "later", schedule.Config{})
	require.NoError(t, err)
	const item = " -store later -id 'an id'"
	for _, when := range []string{"-at " + time.Now().Add(time.Hour).UTC().Format(time.RFC3339Nano), "-repeat '0 9 1 1 *'"} {
		require.True(t, o.effect("schedule add -topic t -key k -value 'a b' "+when+item).Harmless)
		stored := func() []string { return strings.Fields(o.out("schedule get" + item)) }
		before := stored()
		o.undo(o.effect("schedule add -topic t -value other -after 5h" + item))
		require.Equal(t, before, stored())
		o.undo(o.effect("schedule cancel" + item))
		require.Equal(t, before, stored())
		o.out("schedule cancel" + item)
	}
}

func TestItAsksOnlyIfTheOperatorHasOptedIn(t *testing.T) {
	o := newOperator(t)
	for _, c := range []struct {
		variable, flags, typed string
		asks, deletes          bool
	}{
		{"", "", "n\n", false, true}, {"false", "", "n\n", false, true}, {"1", "-yes", "n\n", false, true},
		{"1", "", "y\n", true, true}, {"yes", "", "Yes\n", true, true},
		{"1", "", "\n", true, false}, {"1", "", "no\n", true, false}, {"1", "", "", true, false},
		{"1", "-yes -dry-run", "y\n", false, false},
	} {
		t.Setenv(confirmVariable, c.variable)
		_, err := o.node.EnsureTopic(t.Context(), "t", stele.TopicConfig{})
		require.NoError(t, err)
		code, out, errs := o.run(strings.NewReader(c.typed), "delete -topic t "+c.flags)
		require.Equal(t, c.asks, regexp.MustCompile(`(?s)permanently deletes the topic t.*Go on\?`).MatchString(errs), "%+v: %s", c, errs)
		require.Equal(t, 1, strings.Count(out+errs, "effect: "), "%+v: %s", c, errs)
		require.Equal(t, c.asks && !c.deletes, code == 1, "%+v: %s", c, errs)
		require.Equal(t, c.deletes, out == "deleted t\n", "%+v: %s", c, out)
		require.Equal(t, c.deletes, len(o.node.Topics()) == 0, "%+v", c)
	}
	o.out("configure -topic t -deduplication-window 1h") // it is harmless, so nothing is asked
	o.fails("delete -topic missing", "no such topic")
}

// A command that is written by hand must not bypass its operation's effect.
func TestEveryDestructiveCommandHasADryRun(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -keep-age 1h")
	byHand := map[string][2]string{
		"deleteTopic":        {"delete -topic t", "permanently deletes"},
		"setRetention":       {"retain -topic t -keep-bytes 1GB", "changes 1 setting of the topic t"},
		"resizeTopic":        {"resize -topic t -partitions 9", "gives t 9 partitions"},
		"decommission":       {"decommission -name a", "in the way"},
		"putKey":             {"kv put -store s -key k -value v", "dry run: "},
		"forgetReplica":      {"forget -replica 9", "removes nothing"},
		"endHold":            {"recover end-hold -epoch 1", "releases nothing"},
		"reclaimQuarantined": {"quarantine reclaim -entry x", "dry run: "},
	}
	before := o.out("topics")
	for _, op := range server.Operations() {
		if !op.HasEffect() || op.Command != "" {
			continue
		}
		c, ok := byHand[op.Name]
		require.True(t, ok, "list the command of %s here, and make it call flags.change", op.Name)
		_, out, errs := o.run(nil, c[0]+" -dry-run")
		require.Contains(t, out+errs, c[1], c[0])
	}
	require.Equal(t, before, o.out("topics"))
	code, _, errs := o.run(nil, "decommission -name a -cancel -dry-run")
	require.Equal(t, 2, code, errs)
}

func TestTheAdviceForARemovedJobRunsAsPrinted(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic mail.recurring.old -partitions 1")
	o.out("queue create -topic mail.recurring.old -name old")
	o.produce("mail.recurring.old", 0, 1)
	scheduler, err := schedule.Open(t.Context(), o.node, "mail.recurring", schedule.Config{})
	require.NoError(t, err)
	for _, kind := range []*problem.Kind{problem.RecurringJobsWaiting, problem.RecurringJobOrphaned} {
		require.NoError(t, scheduler.Add(t.Context(), schedule.Item{ID: "old", Topic: "mail.recurring.old", Repeat: "@daily"}))
		require.Contains(t, o.out("recurring list"), "mail:old")
		advice := kind.Of(problem.Subject{Topic: "mail.recurring.old", Queue: "old"}, "").Advice
		for _, command := range regexp.MustCompile("`stele (.*?)`").FindAllStringSubmatch(advice, -1) {
			o.out(command[1])
		}
		require.NotContains(t, o.out("recurring list"), "mail:old")
		o.fails("queue describe -topic mail.recurring.old -name old", "old")
	}
}

func TestEveryCommandThatDropsJobsTakesTheFlag(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t")
	o.out("configure -topic t -keep-bytes 2GB -drop-jobs")
	o.out("retain -topic t -keep-bytes 1GB -drop-jobs")

	for _, command := range []string{"queue replay -topic t -name q -from end", "queue delete -topic t -name q", "delete -topic t"} {
		_, err := o.node.EnsureQueue(t.Context(), "t", "q", stele.QueueConfig{Start: stele.FromEnd()})
		require.NoError(t, err)
		o.produce("t", 0, 3)

		o.fails(command, "it would drop 3 unfinished jobs")
		o.says(o.effect(command+" -drop-jobs"), ": 3\n")
	}
}
