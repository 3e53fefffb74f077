package declare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

const (
	// recheckInterval is how often settings are compared with their declaration.
	recheckInterval = 30 * time.Second
	// peekEvery is the number of those intervals between two requests for settings that seem unchanged.
	peekEvery = 4
)

// A watcher lists the declared settings of a target that are not in force. It changes nothing, for two builds
// would take turns for as long as both run. Its methods are called one at a time.
type watcher[C any] struct {
	*target[C]
	meta      *metastore.Store
	unapplied *problem.Tracker
	replaced  *problem.Tracker

	left    []string // the settings that could not be applied
	differs bool     // the last comparison found a difference
	rounds  int
}

// watch checks the target now and every recheckInterval, until it is deleted or lifetime ends. It then calls done.
// left names the settings that could not be applied.
func (t *target[C]) watch(lifetime context.Context, d *Declarer, left []string, done func()) {
	host := d.Topics.Internals()
	env := host.Env()
	w := &watcher[C]{
		target:    t,
		meta:      env.Meta,
		unapplied: env.Problems.Track(problem.SettingsUnapplied),
		replaced:  env.Problems.Track(problem.DeclarationReplaced),
		left:      left,
		differs:   len(left) > 0,
	}
	end := func() {
		w.endProblems()
		done()
	}

	var round func()
	round = func() {
		if lifetime.Err() != nil || !w.check(lifetime) {
			end()
			return
		}

		// No goroutine waits for the next round, because its stack would double the memory of a topic.
		pause, cancel := context.WithTimeout(lifetime, recheckInterval)
		context.AfterFunc(pause, func() {
			cancel()
			if !host.Go(round) {
				end()
			}
		})
	}
	round()
}

func (w *watcher[C]) endProblems() {
	w.unapplied.End()
	w.replaced.End()
}

// check compares the settings with their declaration once, and reports whether to do so again.
func (w *watcher[C]) check(ctx context.Context) (again bool) {
	switch found, err := w.meta.TopicByIncarnation(w.incarnation); {
	case errors.Is(err, metastore.ErrTopicNotFound), err == nil && found.State == metastore.TopicDeleted:
		return false
	case err == nil && found.State != metastore.TopicActive: // it may yet be undeleted
		w.endProblems()
		return true
	}

	// The record shows other declarations at no cost. It does not show a deletion, and a client has none.
	w.rounds++
	setting, err := w.record(w.meta)
	unchanged := w.peek != nil && !w.differs && setting == w.recorded
	if err != nil || (unchanged && w.rounds%peekEvery != 0) {
		return true
	}

	read := w.read
	if w.peek != nil {
		read = w.peek
	}
	ctx, cancel := clock.CancelAfter(ctx, attemptTime)
	current, err := read(ctx)
	cancel()
	if errors.Is(err, metastore.ErrTopicNotFound) || errors.Is(err, topic.ErrTopicDeleted) {
		return true // the next round sees whether that is for good
	}
	if err != nil {
		return raftlog.OutcomeOf(err) != raftlog.OutcomeRefused
	}

	pending := w.compare(w.fields, current, setting).pending
	w.differs = len(pending) > 0
	w.recorded = setting

	w.left = slices.DeleteFunc(w.left, func(name string) bool { return !slices.Contains(pending, name) })
	others := slices.DeleteFunc(pending, func(name string) bool { return slices.Contains(w.left, name) })
	w.report(w.unapplied, current, w.left)
	w.report(w.replaced, current, others)
	return true
}

// report lists the named fields as a problem, or ends it if there are none.
func (t *target[C]) report(tracker *problem.Tracker, current C, names []string) {
	if len(names) == 0 {
		tracker.End()
		return
	}

	declared := t.stored(t.declared, current)
	var differences []string
	for _, f := range t.fields {
		if slices.Contains(names, f.name) {
			differences = append(differences, fmt.Sprintf("%s is %q and declared as %q", f.name, f.text(&current), f.text(&declared)))
		}
	}

	if len(t.held) > 0 && slices.Contains(names, t.held[0]) {
		differences = append(differences, t.whyHeld)
	}

	detail := strings.Join(differences, "; ")
	if t.queue != "" {
		detail = "queue " + t.queue + ": " + detail
	}
	tracker.Fail(problem.Subject{Topic: t.topic, Queue: t.queue}, errors.New(detail))
}
