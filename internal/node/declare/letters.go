package declare

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/queue"
)

const (
	deadLetterField = "DeadLetter"
	// letterTransit is how long after a switch a letter may still arrive in the former topic.
	letterTransit = time.Minute
)

// A letterGuard keeps a declaration from hiding dead letters: a queue lists, reports and redrives only those in
// its current dead-letter topic. The guard holds back a switch while letters wait. One can still arrive after that
// check, so the former topic stays in a cluster setting until it is known to have none.
//
// It is used by one goroutine at a time, and only on members.
type letterGuard struct {
	meta        *metastore.Store
	queue       *queue.Queue
	subject     problem.Subject
	incarnation storage.Incarnation

	seen    string // the setting that review last found
	seenAt  time.Time
	waiting bool // the result of the last review
}

func (g *letterGuard) key() string { return settingKey(g.subject.Topic, g.subject.Queue+"/former") }

// former returns the topic that the last switch left, if it may have letters, and the setting that says so.
func (g *letterGuard) former() (topic, setting string) {
	setting, _, _ = g.meta.Setting(g.key()) // a node whose metadata has failed applies nothing
	of, values, err := decode(setting)
	if err != nil || of != g.incarnation || len(values[deadLetterField]) == 0 {
		return "", ""
	}
	return values[deadLetterField][0], setting
}

func (g *letterGuard) hasLetters(ctx context.Context, topic string, stale bool) (bool, error) {
	found, err := queue.Internals().HasLetters(g.queue, ctx, topic, stale)
	if err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeRefused { // a deleted topic has none
		return false, nil
	}
	return found, err
}

// hold implements target.hold.
func (g *letterGuard) hold(ctx context.Context, current, declared queue.Config) (names []string, why string) {
	if !leavesTopic(current, declared) {
		return nil, ""
	}

	names = []string{deadLetterField}
	if declared.DeadLetter == "" {
		names = append(names, "MaxAttempts") // it would fall to its default
	}

	ctx, cancel := clock.WithTimeout(ctx, clock.System(), attemptTime/2) // the other settings need the rest
	defer cancel()

	former, _ := g.former() // the switch would forget it
	for _, topic := range []string{current.DeadLetter, former} {
		if topic == "" || topic == declared.DeadLetter {
			continue
		}

		switch found, err := g.hasLetters(ctx, topic, false); {
		case err != nil:
			return names, fmt.Sprintf("dead letters may wait in %s: %v", topic, err)
		case found:
			return names, "first redrive or discard the dead letters that wait in " + topic
		}
	}
	return nil, ""
}

func leavesTopic(from, to queue.Config) bool {
	return from.DeadLetter != "" && from.DeadLetter != to.DeadLetter
}

// write implements target.write.
func (g *letterGuard) write(ctx context.Context, from, to queue.Config) error {
	if leavesTopic(from, to) {
		setting := owned{deadLetterField: {from.DeadLetter}}.encode(g.incarnation)
		if err := g.meta.SetSetting(ctx, g.key(), setting); err != nil {
			return err
		}
	}
	return g.queue.SetConfig(ctx, to)
}

// review implements target.review. It lists the letters in the former topic, or forgets that topic.
func (g *letterGuard) review(ctx context.Context, current queue.Config, left *problem.Tracker) {
	former, setting := g.former()
	if former == "" || former == current.DeadLetter {
		g.seen = ""
		left.End()
		return
	}

	now := clock.System().Now()
	if g.seen != setting {
		g.seen = setting
		g.seenAt = now
	}

	stale := g.waiting // a problem that lasts must wake no partition
	found, err := g.hasLetters(ctx, former, stale)
	if err != nil {
		return // what is unavailable is a problem of its own
	}

	g.waiting = found
	if found {
		command := fmt.Sprintf("stele queue configure -topic %s -name %s -dead-letter", g.subject.Topic, g.subject.Queue)
		left.Fail(g.subject, fmt.Errorf("they wait in %s: switch to it with `%s %[1]s`, and back with `%[2]s %s`",
			former, command, cmp.Or(current.DeadLetter, "''")))
		return
	}

	left.End()
	if !stale && now.Sub(g.seenAt) >= letterTransit {
		_ = g.meta.SwapSetting(ctx, g.key(), setting, "") // the next review repeats it
	}
}

// frozen returns fields, of which only an operator may change the named ones.
func frozen[C any](fields []field[C], names []string) []field[C] {
	fields = slices.Clone(fields)
	for i, f := range fields {
		if slices.Contains(names, f.name) {
			fields[i].safe = never[*C]
		}
	}
	return fields
}
