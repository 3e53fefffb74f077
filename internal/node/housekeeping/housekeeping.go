// Package housekeeping watches what can pile up on a member outside its budgets: files that it has failed
// to remove, and message IDs. Each member calls [Run] on one goroutine.
package housekeeping

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/disk/leftover"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/topic"
)

const (
	interval = 30 * time.Second
	// messageIDBytes is about how much memory a message ID takes, with its share of the index.
	messageIDBytes = 50
)

// Config connects Run to its node.
type Config struct {
	Leftovers   *leftover.Set
	Replicas    func() []topic.PartitionStatus
	MemoryBytes int64
	Problems    *problem.List
}

// Run retries failed removals and lists problems until ctx ends.
func Run(ctx context.Context, cfg Config) {
	removals := cfg.Problems.Track(problem.RemovalFailing)
	defer removals.End()
	ids := cfg.Problems.Track(problem.MessageIDsOverBudget)
	defer ids.End()

	for clock.Sleep(ctx, interval, nil) == nil {
		report(ids, checkMessageIDs(cfg.Replicas(), cfg.MemoryBytes))

		cfg.Leftovers.Retry()
		report(removals, cfg.Leftovers.Err())
	}
}

func report(t *problem.Tracker, err error) {
	if err != nil {
		t.Fail(problem.Subject{}, err)
	} else {
		t.End()
	}
}

// checkMessageIDs returns an error if the IDs of all replicas take more than half as much memory as the
// budget. One full partition stays below that, and has a problem of its own.
func checkMessageIDs(replicas []topic.PartitionStatus, budget int64) error {
	var total int64
	var largest string
	byTopic := map[string]int64{}
	for i := range replicas {
		r := &replicas[i]
		total += int64(r.MessageIDs)
		byTopic[r.Topic] += int64(r.MessageIDs)
		if byTopic[r.Topic] > byTopic[largest] {
			largest = r.Topic
		}
	}

	if total*messageIDBytes <= budget/2 {
		return nil
	}
	return fmt.Errorf("%d IDs take about %d MiB in addition to the budget of %d MiB, and topic %s has %d of them",
		total, total*messageIDBytes>>20, budget>>20, largest, byTopic[largest])
}
