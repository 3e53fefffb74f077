package declare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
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

// watch lists the declared settings that are not in force, until the target is deleted or lifetime ends. left names
// those that could not be applied. It changes nothing, for two builds would take turns for as long as both run.
func (t *target[C]) watch(lifetime context.Context, meta *metastore.Store, list *problem.List, left []string) {
	unapplied := list.Track(problem.SettingsUnapplied)
	defer unapplied.End()
	replaced := list.Track(problem.DeclarationReplaced)
	defer replaced.End()

	read := t.read
	if t.peek != nil {
		read = t.peek
	}

	differs := len(left) > 0
	rounds := 0
	for pause := time.Duration(0); clock.Sleep(lifetime, pause, nil) == nil; pause = recheckInterval {
		switch found, err := meta.TopicByIncarnation(t.incarnation); {
		case errors.Is(err, metastore.ErrTopicNotFound), err == nil && found.State == metastore.TopicDeleted:
			return
		case err == nil && found.State != metastore.TopicActive: // it may yet be undeleted
			unapplied.End()
			replaced.End()
			continue
		}

		// The record shows other declarations at no cost. It does not show a deletion, and a client has none.
		rounds++
		setting, err := t.record(meta)
		unchanged := t.peek != nil && !differs && setting == t.recorded
		if err != nil || (unchanged && rounds%peekEvery != 0) {
			continue
		}

		ctx, cancel := clock.CancelAfter(lifetime, attemptTime)
		current, err := read(ctx)
		cancel()
		if errors.Is(err, metastore.ErrTopicNotFound) || errors.Is(err, topic.ErrTopicDeleted) { // the next round sees whether that is for good
			continue
		}
		if err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
			return
		}
		if err != nil {
			continue
		}

		pending := t.compare(t.fields, current, setting).pending
		differs = len(pending) > 0
		t.recorded = setting

		left = slices.DeleteFunc(left, func(name string) bool { return !slices.Contains(pending, name) })
		others := slices.DeleteFunc(pending, func(name string) bool { return slices.Contains(left, name) })
		t.report(unapplied, current, left)
		t.report(replaced, current, others)
	}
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
