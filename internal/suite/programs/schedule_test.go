//go:build integration

package programs

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/schedule"
)

func openScheduler(ctx context.Context, n *stele.Node) (*schedule.Scheduler, error) {
	return schedule.Open(ctx, n, "app", schedule.Config{})
}

// scheduleWorkload schedules records for the next seconds, and cancels some around their time.
type scheduleWorkload struct {
	*trial
	alarms map[string]*alarm
	early  []earlyAlarm
}

type earlyAlarm struct {
	id string
	at time.Time
}

// An alarm is the history of a scheduled record.
type alarm struct {
	due             time.Time
	added, canceled effect
}

func newScheduleWorkload(r *trial) workload {
	return &scheduleWorkload{trial: r, alarms: map[string]*alarm{}}
}

func (w *scheduleWorkload) topics() []workloadTopic {
	return []workloadTopic{{"alarms", stele.TopicConfig{Partitions: 2}}, {scheduleTopic, machineConfig}}
}

func (w *scheduleWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := openScheduler(ctx, n)
	return err
}

func (w *scheduleWorkload) write(c *client) {
	var s *schedule.Scheduler
	if !c.catchUp() || !c.open(func(ctx context.Context) (err error) { s, err = openScheduler(ctx, c.node); return err }) {
		return
	}
	for c.think(writeEvery) {
		id, after := c.unique(), time.Duration(c.rng.Int64N(int64(writeEvery)))
		a := &alarm{time.Now().Add(after), possible, excluded}
		w.record(func() { w.alarms[id] = a })
		added := c.effectOf(c.call(func(ctx context.Context) error {
			return s.Add(ctx, schedule.Item{ID: id, Topic: "alarms", After: after, Record: stele.Record{Key: []byte(id), Value: []byte(id)}})
		}))
		canceled := excluded
		if added == happened && c.rng.IntN(3) == 0 && c.sleep(2*after+1) {
			var won bool
			canceled = c.effectOf(c.call(func(ctx context.Context) (err error) { won, err = s.Cancel(ctx, id); return err }))
			if canceled == happened && !won {
				canceled = excluded
			}
		}
		w.record(func() { a.added, a.canceled = added, canceled })
		if added == happened {
			w.completed.Add(1)
		}
	}
}

// consume checks that no record is early, while the clocks are reliable.
func (w *scheduleWorkload) consume(c *client) {
	var reader *stele.TopicReader
	if !c.catchUp() || !c.open(func(ctx context.Context) (err error) {
		reader, err = c.node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"alarms"}})
		return err
	}) {
		return
	}
	defer reader.Close()
	for r, err := range reader.Records(c.ctx) {
		if err != nil {
			return
		}
		w.record(func() {
			if a := w.alarms[string(r.Value)]; a != nil && time.Until(a.due) > time.Millisecond {
				w.early = append(w.early, earlyAlarm{string(r.Value), time.Now()})
			}
		})
	}
}

func (w *scheduleWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, "alarms")
	if err != nil {
		return err
	}
	stored, err := logs[0].positions()
	if err != nil {
		return err
	}
	var missing []string
	err = w.inspect(func() error {
		for _, e := range w.early {
			if w.p.clocks.reliable(e.at) {
				return fmt.Errorf("%s arrived %v early", e.id, w.alarms[e.id].due.Sub(e.at))
			}
		}
		for id, a := range w.alarms {
			_, found := stored[id]
			delete(stored, id)
			if found && (a.added == excluded || a.canceled == happened) {
				return fmt.Errorf("%s: due %v, added %v, canceled %v, but stored", id, a.due, a.added, a.canceled)
			}
			if !found && a.added == happened && a.canceled == excluded {
				missing = append(missing, id)
			}
		}
		for id, at := range stored {
			return fmt.Errorf("%q at %v was not scheduled for this topic", id, at)
		}
		return nil
	})
	if err != nil || len(missing) == 0 {
		return err
	}
	return describeMissing(ctx, n, missing[0])
}

// describeMissing returns the error for a record that was not delivered.
func describeMissing(ctx context.Context, n *stele.Node, id string) error {
	s, err := openScheduler(ctx, n)
	if err != nil {
		return err
	}
	item, waits, err := s.Get(ctx, id)
	status, _ := s.Status(ctx)
	return fmt.Errorf("%s is not stored; waiting: %v, until %v (%v); in all %+v", id, waits, item.At, err, status)
}

const alarmDelay = 2 * time.Second

// schedule adds a new value for the topic "alarms".
func (a *application) schedule(ctx context.Context, n *stele.Node, value string) error {
	s, err := openScheduler(ctx, n)
	if err == nil { // without an ID, since a repeated call could replace an item or follow it
		err = s.Add(ctx, schedule.Item{Topic: "alarms", After: alarmDelay, Record: stele.Record{Key: []byte("key"), Value: []byte(value)}})
	}
	if err == nil {
		a.acknowledge("alarms", value)
	}
	return err
}

func (r *round) probeSchedule() {
	writer, reader := r.caller(), r.caller()
	to := stele.TopicPartition{Topic: "alarms", Partition: topic.PartitionOf([]byte("key"), r.topics["alarms"].Partitions)}
	r.wg.Go(func() {
		var value string
		if r.expect(r.usesMachine(writer, scheduleTopic), 0, fmt.Sprintf("node %d schedules", writer), func(ctx context.Context) error {
			value = r.app.newValue(plainValue)
			return r.app.schedule(ctx, r.c.Node(writer), value)
		}) {
			r.arrives(sends(stele.TopicPartition{Topic: scheduleTopic}, append(r.partitionsOf(scheduleTopic), to)...), alarmDelay, reader, to, value)
		}
	})
}
