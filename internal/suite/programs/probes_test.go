//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/backup"
)

// probes has a probe for each feature. It starts operations on every partition that it
// uses. Those that are not promised run too, and must not hold up the others.
var probes = map[string]func(*round){
	"log":        (*round).probeLog,
	"topics":     (*round).probeTopics,
	"group":      (*round).probeGroup,
	"queue":      (*round).probeQueue,
	"transform":  (*round).probeTransform,
	"txn":        (*round).probeTxn,
	"ingress":    (*round).probeIngress,
	"fanout":     (*round).probeFanout,
	"compaction": (*round).probeCompaction,
	"dedup":      (*round).probeDedup,
	"state":      (*round).probeState,
	"kv":         (*round).probeKV,
	"lease":      (*round).probeLease,
	"schedule":   (*round).probeSchedule,
	"client":     (*round).probeClient,
	"backup":     (*round).probeBackup,
	"impatient":  (*round).probeImpatient,
}

// A round is one run of a probe. All probes run at once, and the faults do not change meanwhile.
type round struct {
	*outage
	name   string
	age    time.Duration // of the newest fault
	before *oracle
	wg     *sync.WaitGroup
}

func (o *outage) probe(age time.Duration) {
	var wg sync.WaitGroup
	before := o.look()
	o.note("probes; the metadata are on %v", before.metadata.voters)
	for _, name := range slices.Sorted(maps.Keys(probes)) {
		if !skipped(name) {
			probes[name](&round{o, name, age, before, &wg})
		}
	}
	wg.Wait()
}

// expect runs op and reports whether it succeeded. If p holds, op must succeed within
// the limit plus wait.
func (r *round) expect(p promise, wait time.Duration, what string, op func(context.Context) error) bool {
	promised := p(r.before)
	if promised {
		r.mu.Lock()
		r.promised[r.name]++
		r.mu.Unlock()
	} else {
		wait = 0
	}
	began := time.Now()
	err := testcluster.Persist(r.limit()+wait, op)
	if took := time.Since(began); err == nil && took > r.limit()+wait {
		err = errors.New("too late")
	}
	if err != nil && promised && p(r.before) {
		r.fail(r.name, "%s, after %v: %v", what, time.Since(began), err)
	}
	return err == nil
}

func (r *round) caller() int { return pick(r.rng, r.before.all(r.before.healthy)) }

func (o *outage) partitionsOf(topics ...string) (all []stele.TopicPartition) {
	for _, name := range topics {
		for p := range o.topics[name].Partitions {
			all = append(all, stele.TopicPartition{Topic: name, Partition: p})
		}
	}
	return all
}

func sibling(tp stele.TopicPartition, topic string) stele.TopicPartition {
	return stele.TopicPartition{Topic: topic, Partition: tp.Partition}
}

// coordinatorOf returns the partition that coordinates a group or a transactor.
func coordinatorOf(name string) stele.TopicPartition {
	return stele.TopicPartition{Topic: "+coord", Partition: topic.PartitionOf([]byte(name), 16)}
}

func (r *round) describe(tp stele.TopicPartition) string {
	return fmt.Sprintf("%v on %v", tp, r.before.partitions[tp].voters)
}

// write produces a value from a random node and, if that succeeds, calls then with the
// value and another random node.
func (r *round) write(tp stele.TopicPartition, kind string, then func(value string, reader int)) {
	writer, reader := r.caller(), r.caller()
	r.wg.Go(func() {
		var value string
		if r.expect(uses(writer, tp), 0, fmt.Sprintf("node %d writes %s", writer, r.describe(tp)), func(ctx context.Context) (err error) {
			value, err = r.app.produce(ctx, writer, tp, kind)
			return err
		}) {
			then(value, reader)
		}
	})
}

// arrives expects a node to read value from a partition.
func (r *round) arrives(p promise, wait time.Duration, reader int, tp stele.TopicPartition, value string) {
	r.expect(p.and(uses(reader, tp)), wait, fmt.Sprintf("node %d reads %s from %s", reader, value, r.describe(tp)), func(ctx context.Context) error {
		return readUntil(ctx, r.c.Node(reader), tp, value)
	})
}

// readUntil waits for a value.
func readUntil(ctx context.Context, n *stele.Node, tp stele.TopicPartition, value string) error {
	_, _, err := findRecord(ctx, n, tp, func(v string) bool { return v == value })
	return err
}

// findRecord reads a partition from its start, and returns the first record that matches.
func findRecord(ctx context.Context, n *stele.Node, tp stele.TopicPartition, matches func(value string) bool) (stele.Offset, string, error) {
	reader, err := n.NewReader(ctx, tp, stele.FromStart())
	if err != nil {
		return 0, "", err
	}
	defer reader.Close()
	for {
		view, err := reader.Fetch(ctx, 64<<10)
		if err != nil {
			return 0, "", err
		}
		for view.Next() {
			if value := string(view.Record().Value); matches(value) {
				return view.Offset(), value, nil
			}
		}
	}
}

func (r *round) probeLog() {
	all := r.partitionsOf("orders", "pairs")
	for _, k := range r.rng.Perm(len(all))[:8] {
		tp := all[k]
		r.write(tp, plainValue, func(value string, reader int) {
			r.wg.Go(func() { r.arrives(uses(reader), 0, reader, tp, value) })
			if tp.Topic == "orders" {
				what := fmt.Sprintf("node %d follows %s", r.follower, r.describe(tp))
				r.expect(uses(r.follower, tp), 0, what, func(ctx context.Context) error { return r.app.await(ctx, value) })
			}
		})
	}
}

// probeTopics creates a topic, writes to it with a new producer and deletes it. Its
// placement must avoid the nodes that have been faulty for a while.
func (r *round) probeTopics() {
	if r.age < faultsKnownAfter {
		return
	}
	i, name := r.caller(), r.app.newValue("new")
	usable := r.before.all(func(j int) bool { return uses(j)(r.before) && r.before.reaches(i, j) })
	cfg := stele.TopicConfig{Partitions: 4, Replicas: 1}
	if r.rng.IntN(2) == 0 && len(usable) >= 3 && len(r.before.cuts) < 3 {
		cfg.Replicas = 3
	}
	n, what := r.c.Node(i), fmt.Sprintf("node %d, %s with %d replicas", i, name, cfg.Replicas)
	p := uses(i).and(func(o *oracle) bool { return len(usable) == len(o.all(o.healthy)) })
	r.wg.Go(func() {
		_ = r.expect(p, 0, what+", create", func(ctx context.Context) error {
			_, err := n.CreateTopic(ctx, name, cfg)
			return ignore(err, stele.ErrTopicExists)
		}) && r.expect(p, 0, what+", write", func(ctx context.Context) error {
			producer, err := n.NewProducer(stele.ProducerConfig{})
			if err != nil {
				return err
			}
			defer producer.Close(ctx)
			for partition := uint32(0); partition < cfg.Partitions && err == nil; partition++ {
				_, err = producer.ProduceTo(ctx, name, partition, stele.Record{})
			}
			return err
		}) && r.expect(p, 0, what+", delete", func(ctx context.Context) error {
			return ignore(n.DeleteTopic(ctx, name), stele.ErrTopicNotFound)
		})
	})
}

func ignore(err, harmless error) error {
	if errors.Is(err, harmless) {
		return nil
	}
	return err
}

func drawKind(rng *rand.Rand) string { return drawFrom(rng, plainValue, plainValue, flakyValue) }

func (r *round) probeGroup() {
	coordinator := coordinatorOf("billing")
	for _, tp := range r.partitionsOf("events") {
		p := consumes(coordinator, tp).and(func(*oracle) bool { return !r.app.stuck(tp) })
		r.write(tp, drawKind(r.rng), func(value string, _ int) {
			what := fmt.Sprintf("%s is consumed, with %s", r.describe(tp), r.describe(coordinator))
			r.expect(p, appSession+appRevoke, what, func(ctx context.Context) error { return r.app.await(ctx, value) })
		})
	}
}

func (r *round) probeQueue() {
	const retries = 5 * time.Second // the delays before the second and third attempt
	dead := stele.TopicPartition{Topic: "failed-tasks"}
	for _, tp := range r.partitionsOf("tasks") {
		// A joiner may have been unable to open the queue.
		p := promise(func(o *oracle) bool {
			return len(o.all(func(i int) bool { return i < r.founders && uses(i, tp)(o) })) > 0
		})
		r.write(tp, drawKind(r.rng), func(value string, _ int) {
			r.expect(p, appVisibility+retries, r.describe(tp)+" is worked on", func(ctx context.Context) error { return r.app.await(ctx, value) })
		})
		r.write(tp, poisonValue, func(value string, reader int) {
			r.arrives(p.and(sends(tp, dead)), appVisibility+retries, reader, dead, value)
		})
	}
}

func (r *round) probeTransform() {
	coordinator := coordinatorOf("shipping")
	for _, tp := range r.partitionsOf("purchases") {
		out := sibling(tp, "invoices")
		r.write(tp, drawKind(r.rng), func(value string, reader int) {
			r.arrives(consumes(coordinator, tp).and(sends(coordinator, out)), appSession+appRevoke, reader, out, value)
		})
	}
}

func ledgerName(partition uint32) string { return fmt.Sprint("ledger-", partition) }

func (r *round) probeTxn() {
	for _, tp := range r.partitionsOf("debits") {
		i, name := r.caller(), ledgerName(tp.Partition)
		coordinator, credit := coordinatorOf(name), sibling(tp, "credits")
		what := fmt.Sprintf("node %d, %s, to %s and %s", i, r.describe(coordinator), r.describe(tp), r.describe(credit))
		r.wg.Go(func() {
			var t *stele.Transactor
			var tx *stele.Tx
			if !r.expect(uses(i, coordinator), 0, what+", open", func(ctx context.Context) (err error) {
				t, err = r.c.Node(i).NewTransactor(ctx, stele.TransactorConfig{Name: name})
				return err
			}) {
				return
			}
			_ = r.expect(uses(i, coordinator), 0, what+", commit", func(ctx context.Context) (err error) {
				tx, err = r.app.transfer(ctx, t, tp.Partition)
				return err
			}) && r.expect(uses(i, coordinator).and(sends(coordinator, tp, credit)), 0, what+", wait", tx.Wait)
			_ = testcluster.Persist(time.Second, t.Close)
		})
	}
}

func (r *round) probeIngress() {
	for _, i := range r.before.all(r.before.healthy) {
		tp := drawFrom(r.rng, r.partitionsOf("signups")...)
		what := fmt.Sprintf("node %d, %s", i, r.describe(tp))
		r.wg.Go(func() {
			var delivery stele.Delivery
			_ = r.expect(func(*oracle) bool { return true }, 0, what+", accept", func(ctx context.Context) (err error) {
				value := r.app.newValue(plainValue)
				if delivery, err = r.c.Node(i).AcceptTo(ctx, tp.Topic, tp.Partition, stele.Record{Value: []byte(value)}); err == nil {
					r.app.acknowledge(tp.Topic, value)
				}
				return err
			}) && r.expect(uses(i, tp), 0, what+", wait", delivery.Wait)
		})
	}
}

func (r *round) probeFanout() {
	for _, tp := range r.partitionsOf("bookings") {
		r.write(tp, plainValue, func(value string, reader int) {
			for name, delay := range map[string]time.Duration{"mirror": 0, "reminders": childDelay} {
				child := sibling(tp, name)
				r.wg.Go(func() { r.arrives(sends(tp, child), delay, reader, child, value) })
			}
		})
	}
}

func (r *round) probeCompaction() {
	tp := stele.TopicPartition{Topic: "prices"}
	r.write(tp, plainValue, func(value string, i int) {
		n, what := r.c.Node(i), fmt.Sprintf("node %d, %s", i, r.describe(tp))
		_ = r.expect(uses(i, tp), 0, what+", compact", func(ctx context.Context) error { return n.CompactTopic(ctx, tp.Topic) }) &&
			r.expect(uses(i, tp), 0, what+", read", func(ctx context.Context) error {
				r.app.mu.Lock()
				written := r.app.offsets[value]
				r.app.mu.Unlock()
				// A write of an earlier round that timed out may still supersede value.
				return requireFirstRecord(ctx, n, tp, written, value)
			})
	})
}

// requireFirstRecord checks that a partition begins with value at offset, or after it.
func requireFirstRecord(ctx context.Context, n *stele.Node, tp stele.TopicPartition, offset stele.Offset, value string) error {
	at, first, err := findRecord(ctx, n, tp, func(string) bool { return true })
	if err == nil && (at < offset || at == offset && first != value) {
		return fmt.Errorf("%s remains at offset %d, although %s was written at %d", first, at, value, offset)
	}
	return err
}

// backupNeeds returns the partitions that a backup of some topics needs.
func (o *outage) backupNeeds(topics ...string) []stele.TopicPartition {
	all := o.partitionsOf(topics...)
	for p := range uint32(16) {
		all = append(all, stele.TopicPartition{Topic: "+coord", Partition: p})
	}
	return all
}

func (r *round) probeBackup() {
	// Not "prices": a backup holds records that CompactTopic would remove.
	i, name := r.caller(), drawFrom(r.rng, "orders", "events", "tasks", "bookings", "invoices", "debits")
	r.wg.Go(func() {
		r.expect(uses(i, r.backupNeeds(name)...), 0, fmt.Sprintf("node %d, %s", i, name), func(ctx context.Context) error {
			_, err := backup.Write(ctx, r.c.Node(i), io.Discard, backup.Config{Topics: []string{name}})
			return err
		})
	})
}

// hangHandlers blocks one queue worker and, in half of the programs, one consumer.
func (o *outage) hangHandlers() {
	var wg sync.WaitGroup
	r := &round{outage: o, name: "hang", before: o.look(), wg: &wg}
	for _, name := range []string{"tasks", "events"}[:1+o.rng.IntN(2)] {
		r.write(drawFrom(o.rng, o.partitionsOf(name)...), hungValue, func(string, int) {})
	}
	wg.Wait()
}

// flood fills a node's ingress, and sometimes a coordinator, with records for the
// partitions of one topic that have no majority.
func (o *outage) flood() {
	now := o.look()
	i := pick(o.rng, now.all(now.healthy))
	n, coordinator, withTxn := o.c.Node(i), coordinatorOf(ledgerName(0)), o.rng.IntN(4) == 0
	stalled := slices.DeleteFunc(o.partitionsOf("pairs"), func(tp stele.TopicPartition) bool { return now.available(now.partitions[tp]) })
	if skipped("flood") || len(stalled) < 4 {
		return
	}
	o.note("node %d floods %d partitions", i, len(stalled))
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// The small records fill what the large ones leave.
	flood := func(largest int, put func(stele.TopicPartition, stele.Record) error) {
		for size := largest; size > 0; size /= 32 {
			for k := 0; k < 64 && put(stalled[k%len(stalled)], stele.Record{Value: make([]byte, size)}) == nil; k++ {
			}
		}
	}
	flood(32<<10, func(tp stele.TopicPartition, r stele.Record) error {
		_, err := n.AcceptTo(ctx, tp.Topic, tp.Partition, r)
		return err
	})
	if !withTxn || len(stalled) < 7 || !uses(i, coordinator)(now) {
		return
	}
	o.note("and %v", coordinator)
	t, err := n.NewTransactor(ctx, stele.TransactorConfig{Name: ledgerName(0)})
	if err != nil {
		o.fail("flood", "node %d: %v", i, err)
		return
	}
	defer t.Close(ctx)
	flood(512<<10, func(tp stele.TopicPartition, r stele.Record) error {
		tx := t.Begin()
		defer tx.Abort()
		return errors.Join(tx.ProduceTo(ctx, tp.Topic, tp.Partition, r), tx.Commit(ctx))
	})
}
