//go:build integration

package programs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/schedule"
)

const recurEvery = 5 * time.Second

// recurringWorkload declares the same two recurring items from every node, again and again. One of
// them keeps changing its rule. The nodes also race to add items that are absent.
type recurringWorkload struct {
	*trial
	winners map[string]int // by ID
	last    time.Time      // the latest occurrence of the steady item that Get has reported
}

func newRecurringWorkload(r *trial) workload {
	return &recurringWorkload{trial: r, winners: map[string]int{}}
}

func (w *recurringWorkload) topics() []workloadTopic {
	return []workloadTopic{{"ticks", stele.TopicConfig{Partitions: 2}}, {"_stele.schedule.cron", machineConfig}}
}

func (w *recurringWorkload) open(ctx context.Context, n *stele.Node) (*schedule.Scheduler, error) {
	return schedule.Open(ctx, n, "cron", schedule.Config{})
}

func (w *recurringWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := w.open(ctx, n)
	return err
}

func (w *recurringWorkload) write(c *client) {
	var s *schedule.Scheduler
	if !c.catchUp() || !c.open(func(ctx context.Context) (err error) { s, err = w.open(ctx, c.node); return err }) {
		return
	}
	item := func(id, rule string) schedule.Item {
		return schedule.Item{ID: id, Topic: "ticks", Repeat: rule, Record: stele.Record{Value: []byte(id)}}
	}
	for round := 0; c.think(recurEvery); round++ {
		_ = c.call(func(ctx context.Context) error {
			changing := item("changing", drawFrom(c.rng, "@every 5s", "@every 10s", "* * * * *"))
			if err := s.Add(ctx, item("steady", fmt.Sprint("@every ", recurEvery)), changing); err != nil {
				return err
			}
			steady, _, err := s.Get(ctx, "steady")
			if c.effectOf(err) == happened {
				w.completed.Add(1)
				w.record(func() { w.last = slices.MaxFunc([]time.Time{w.last, steady.Last}, time.Time.Compare) })
			}
			return err
		})
		id, added := fmt.Sprint(round), false
		err := c.call(func(ctx context.Context) (err error) {
			added, err = s.AddIfAbsent(ctx, schedule.Item{ID: id, Topic: "ticks", After: schedule.MaxDelay})
			return err
		})
		if c.effectOf(err) == happened && added {
			w.record(func() { w.winners[id]++ })
		}
	}
}

func (w *recurringWorkload) consume(*client) {}

func (w *recurringWorkload) check(ctx context.Context, n *stele.Node) error {
	s, err := w.open(ctx, n)
	if err != nil {
		return err
	}
	for _, id := range []string{"steady", "changing"} {
		if _, err := s.Cancel(ctx, id); err != nil {
			return err
		}
	}
	reader, err := n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"ticks"}, StopAtEnd: true})
	if err != nil {
		return err
	}
	defer reader.Close()
	times := map[string][]time.Time{}
	for r, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		times[string(r.Value)] = append(times[string(r.Value)], r.Timestamp)
	}
	return w.inspect(func() error { return w.checkTimes(times) })
}

func (w *recurringWorkload) checkTimes(times map[string][]time.Time) error {
	for id, all := range times {
		slices.SortFunc(all, time.Time.Compare)
		for i := 1; i < len(all); i++ {
			// Occurrences are left out only if the first of them is over a minute late.
			if gap := all[i].Sub(all[i-1]); gap == 0 || id == "steady" && gap != recurEvery && gap <= time.Minute {
				return fmt.Errorf("%s occurred at %v and then at %v", id, all[i-1], all[i])
			}
		}
	}
	if !slices.ContainsFunc(times["steady"], w.last.Equal) {
		return fmt.Errorf("the occurrence at %v is not stored", w.last)
	}
	for id, n := range w.winners {
		if n > 1 {
			return fmt.Errorf("item %s was absent %d times", id, n)
		}
	}
	return nil
}
