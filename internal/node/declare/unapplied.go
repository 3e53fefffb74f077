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
	"github.com/stelelog/stele/raftlog"
)

// recheckInterval is how often settings that wait for an operator are read again.
const recheckInterval = 30 * time.Second

// awaitOperator lists the named fields as a problem, until each has its declared value or another new one, the
// target is deleted, or lifetime ends.
func (t *target[C]) awaitOperator(lifetime context.Context, c clock.Clock, list *problem.List, names []string) {
	unapplied := list.Track(problem.SettingsUnapplied)
	defer unapplied.End()

	var first *C
	for pause := time.Duration(0); len(names) > 0 && clock.Sleep(lifetime, c, pause, nil) == nil; pause = recheckInterval {
		ctx, cancel := clock.WithTimeout(lifetime, c, attemptTime)
		current, err := t.read(ctx)
		cancel()
		if err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
			return
		}
		if err != nil {
			continue
		}

		if first == nil {
			first = &current
		}
		declared := t.stored(t.declared, current)
		var differences []string
		for _, f := range t.fields {
			has := f.text(&current)
			wants := f.text(&declared)
			if slices.Contains(names, f.name) && has != wants && has == f.text(first) {
				differences = append(differences, fmt.Sprintf("%s is %q and declared as %q", f.name, has, wants))
			}
		}
		if len(differences) == 0 {
			return
		}

		detail := strings.Join(differences, "; ")
		if t.queue != "" {
			detail = "queue " + t.queue + ": " + detail
		}
		unapplied.Fail(problem.Subject{Topic: t.topic, Queue: t.queue}, errors.New(detail))
	}
}
