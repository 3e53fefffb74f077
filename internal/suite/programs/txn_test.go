//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

// txnWorkload writes each value to two topics in a transaction. All of its transactors
// have one name, so they keep fencing each other.
//
// Property: T1, T2, T4
type txnWorkload struct {
	feed
	opened map[string]interval // by writer
}

type interval struct{ began, ended moment }

func newTxnWorkload(r *trial) workload {
	return &txnWorkload{feed{trial: r, topic: "debits"}, map[string]interval{}}
}

func (x *txnWorkload) topics() []workloadTopic {
	return []workloadTopic{{x.topic, stele.TopicConfig{Partitions: 2}}, {name: "credits"}}
}

func (x *txnWorkload) write(c *client) {
	for ok := c.catchUp(); ok && c.think(4*writeEvery); {
		var t *stele.Transactor
		writer, began := c.unique(), x.now()
		if c.call(func(ctx context.Context) (err error) {
			t, err = c.node.NewTransactor(ctx, stele.TransactorConfig{Name: "ledger"})
			return err
		}) != nil {
			continue
		}
		x.record(func() { x.opened[writer] = interval{began, x.now()} })
		for !errors.Is(x.transact(c, t, writer), stele.ErrTransactorFenced) && c.think(writeEvery/2) {
		}
		_ = c.call(t.Close)
	}
}

func (x *txnWorkload) transact(c *client, t *stele.Transactor, writer string) error {
	w, tx := x.begin(c, writer, c.partition(x.topic)), t.Begin()
	defer tx.Abort()
	err := c.call(func(ctx context.Context) error {
		return errors.Join(tx.ProduceTo(ctx, x.topic, w.partition, w.asRecord()), tx.Produce(ctx, "credits", w.asRecord()))
	})
	if err != nil || c.rng.IntN(6) == 0 {
		x.conclude(w, excluded)
		return err
	}
	err = c.call(tx.Commit, stele.ErrTransactorFenced)
	x.conclude(w, c.effectOf(err))
	if err == nil {
		x.completed.Add(1)
	}
	return err
}

func (x *txnWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, x.topic, "credits")
	if err != nil {
		return err
	}
	return x.inspect(func() error {
		return errors.Join(checkTransactions(x.writes, x.opened, logs[0], logs[1]), checkSuccession(x.writes, x.opened, logs[1][0]))
	})
}

// checkSuccession checks that no transaction, however early it began, was committed
// after one of a later transactor. commits is in the order of the commits.
func checkSuccession(writes []*write, opened map[string]interval, commits []string) error {
	writers := map[string]string{}
	for _, w := range writes {
		writers[w.value] = w.writer
	}
	var newest string
	for _, v := range commits {
		if o, ok := opened[writers[v]]; ok && o.ended < opened[newest].began {
			return fmt.Errorf("%q was committed after a transaction of %s", v, newest)
		} else if o.began > opened[newest].began {
			newest = writers[v]
		}
	}
	return nil
}

// checkTransactions checks that each transaction is in both logs or in neither, and that
// none began after its transactor was fenced. The second log has one partition.
func checkTransactions(writes []*write, opened map[string]interval, first, second topicLog) error {
	if err := checkWrites(writes, first); err != nil {
		return err
	}
	committed, _ := first.positions() // checked above
	var others []*write
	for _, w := range writes {
		other := *w
		other.partition, other.effect = 0, excluded
		if _, ok := committed[w.value]; ok {
			other.effect = happened
			for successor, o := range opened {
				if opened[w.writer].ended < o.began && o.ended < w.began {
					return fmt.Errorf("%+v was committed after %s had opened", *w, successor)
				}
			}
		}
		others = append(others, &other)
	}
	if err := checkWrites(others, second); err != nil {
		return fmt.Errorf("a transaction is torn: %w", err)
	}
	return nil
}

func (x *txnWorkload) stall(ctx context.Context, i int, s stalledTarget) error {
	t, err := x.p.c.Node(i).NewTransactor(ctx, stele.TransactorConfig{Name: s.topic})
	if err != nil {
		return err
	}
	defer t.Close(ctx)
	tx := t.Begin()
	if err := errors.Join(tx.Produce(ctx, s.topic, stele.Record{}), tx.Produce(ctx, s.other, stele.Record{})); err != nil {
		return err
	}
	s.retire()
	return tx.Commit(ctx)
}

func (x *txnWorkload) pass(ctx context.Context, i int, s stalledTarget) (untrimmed func() string, _ error) {
	c := x.p.c
	t, err := c.Node(i).NewTransactor(ctx, stele.TransactorConfig{Name: s.topic})
	if err != nil {
		return nil, err
	}
	defer t.Close(ctx)
	// A coordinator's log keeps two segments.
	const segments = 6
	size := c.Config(i).SegmentBytes
	for range segments {
		tx := t.Begin()
		if err := tx.Produce(ctx, s.other, stele.Record{Value: make([]byte, size)}); err != nil {
			return nil, err
		}
		if err := tx.Commit(ctx); err != nil {
			return nil, err
		}
		if err := tx.Wait(ctx); err != nil {
			return nil, err
		}
	}
	return func() string {
		for _, i := range x.p.members(x.p.well) {
			for _, r := range c.Node(i).Status().Partitions {
				if size > 0 && r.Topic == "+coord" && r.LogBytes >= (segments-1)*size {
					return fmt.Sprintf("%s/%d has %d bytes on %s", r.Topic, r.Partition, r.LogBytes, x.p.name(i))
				}
			}
		}
		return ""
	}, nil
}

// transformWorkload copies its input to two topics with Transform, on every node.
//
// Property: T3
type transformWorkload struct{ feed }

func newTransformWorkload(r *trial) workload {
	return &transformWorkload{feed{trial: r, topic: "purchases"}}
}

func (x *transformWorkload) topics() []workloadTopic {
	return []workloadTopic{{x.topic, stele.TopicConfig{Partitions: 3}}, {name: "invoices"}, {name: "shipments"}}
}

var errTransform = errors.New("the transform failed")

func (x *transformWorkload) consume(c *client) {
	for c.sleep(2 * time.Second) {
		_ = c.vet(c.node.Transform(c.ctx, c.consumerConfig("shipping", x.topic), func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			if err := tx.Produce(ctx, "invoices", r.Record); err != nil {
				return err
			}
			if c.rng.IntN(40) == 0 {
				return errTransform
			}
			c.sleep(time.Second) // so that faults strike open transactions
			x.completed.Add(1)
			return tx.Produce(ctx, "shipments", r.Record)
		}))
	}
}

func (x *transformWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, x.topic, "invoices", "shipments")
	if err != nil {
		return err
	}
	return x.inspect(func() error {
		return errors.Join(checkWrites(x.writes, logs[0]), checkMerged(logs[0], logs[1]), checkMerged(logs[0], logs[2]))
	})
}

// checkMerged checks that the single partition of output holds each input once, in the
// order of its partition.
func checkMerged(input, output topicLog) error {
	var writes []*write
	for partition, values := range input {
		for _, v := range values {
			writes = append(writes, &write{value: v, writer: fmt.Sprint("input ", partition), offset: stele.NoOffset, effect: happened})
		}
	}
	return checkWrites(writes, output)
}

func (x *transformWorkload) output(ctx context.Context, n *stele.Node) ([]string, error) {
	logs, err := readLogs(ctx, n, "invoices", "shipments")
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(logs[0][0], func(v string) bool { return !slices.Contains(logs[1][0], v) }), nil
}
