package declare

import (
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/queue"
)

// holdForLetters keeps a queue's dead-letter topic while letters wait there, because a queue lists, reports and
// redrives only those in its current one.
func holdForLetters(ctx context.Context, q *queue.Queue, current, declared queue.Config) (names []string, why string) {
	if current.DeadLetter == "" || current.DeadLetter == declared.DeadLetter {
		return nil, ""
	}

	names = []string{"DeadLetter"}
	if declared.DeadLetter == "" {
		names = append(names, "MaxAttempts") // it would fall to its default
	}

	ctx, cancel := clock.WithTimeout(ctx, clock.System(), attemptTime/2) // the other settings need the rest
	defer cancel()
	for _, err := range q.WaitingLetters(ctx, topic.FromStart()) {
		if err == nil {
			return names, "first redrive or discard the dead letters that wait in " + current.DeadLetter
		}
		if raftlog.OutcomeOf(err) != raftlog.OutcomeRefused { // a deleted topic has none
			return names, fmt.Sprintf("dead letters may wait in %s: %v", current.DeadLetter, err)
		}
	}
	return nil, ""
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
