// Package bank is a workload that changes keys, events, jobs and timers in one commit, with an audit of the result.
//
// A transfer moves an amount between two accounts. Its commit also produces an event, enqueues a job, and sets or
// cancels a timer. Workers handle the jobs with Once, one group handles the events with OnceEach, and another the
// timers with Store.Consumer. Each counts its calls in the store.
// A test records its transfers in a [History], and compares that with the [Books] at the end.
package bank

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// The topics of a bank. The test creates the first three. The value of each record is the ID of a transfer.
const (
	Events     = "bank-events"
	Jobs       = "bank-jobs"
	Timers     = "bank-timers"
	StoreTopic = "_stele.kv." + name
)

const (
	// name is that of the store and the queue. Each group has the name of its topic.
	name = "bank"
	// accounts is small, so that transactions conflict.
	accounts = 8
	// takeover is for how long a dead handler keeps its job or its partitions.
	takeover = 3 * time.Second
)

// The keys of a bank. Each holds a decimal number.
func balanceKey(account int) string      { return fmt.Sprint("balance/", account) }
func transferKey(id string) string       { return "transfer/" + id }              // how often it was committed
func handledKey(topic, id string) string { return "handled/" + topic + "/" + id } // how often a handler committed
func totalKey(topic string, partition uint32) string { // the same for a whole partition, so that handlers conflict
	return fmt.Sprint("total/", topic, "/", partition)
}

// A Flaw is a mistake that a bank makes on purpose, to show that the audit finds it.
type Flaw string

// The flaws.
const (
	Flawless      Flaw = ""
	SecondCall    Flaw = "second-call"    // the event has a commit of its own
	PlainHandlers Flaw = "plain-handlers" // handlers use Transact and leave no marks
)

// Set implements flag.Value.
func (f *Flaw) Set(text string) error {
	*f = Flaw(text)
	if *f != Flawless && *f != SecondCall && *f != PlainHandlers {
		return fmt.Errorf("want %s or %s", SecondCall, PlainHandlers)
	}
	return nil
}

func (f *Flaw) String() string { return string(*f) }

// A Bank is the workload on one node. It is safe for concurrent use.
type Bank struct {
	node  *stele.Node
	store *kv.Store
	queue *stele.Queue
	flaw  Flaw
}

// Open creates the store and the queue, unless they exist.
func Open(ctx context.Context, n *stele.Node, flaw Flaw) (*Bank, error) {
	store, err := kv.Open(ctx, n, name, kv.Config{})
	if err != nil {
		return nil, err
	}

	queue, err := n.CreateQueue(ctx, Jobs, name, stele.QueueConfig{Visibility: takeover, MaxRetryDelay: takeover})
	if err != nil {
		return nil, err
	}
	return &Bank{node: n, store: store, queue: queue, flaw: flaw}, nil
}

// A Transfer is the work of one commit.
type Transfer struct {
	ID       string
	From, To int
	Amount   int
	Timer    time.Duration // the delay of its timer, or 0
	Cancels  string        // the ID of a transfer whose timer it cancels, or empty
}

// Transfer commits t, and returns the result of [kv.Store.Transact].
func (b *Bank) Transfer(ctx context.Context, t Transfer) (kv.Revision, error) {
	record := stele.Record{Key: []byte(balanceKey(t.From)), Value: []byte(t.ID)}
	event := kv.Produce(Events, record)

	revision, err := b.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
		tx.Add(kv.Produce(Jobs, record))
		if b.flaw != SecondCall {
			tx.Add(event)
		}
		if t.Timer > 0 {
			tx.Add(kv.Schedule(schedule.Item{ID: t.ID, Topic: Timers, After: t.Timer, Record: record}))
		}
		if t.Cancels != "" {
			tx.Add(kv.Unschedule(t.Cancels))
		}
		return add(ctx, tx, term{balanceKey(t.From), -t.Amount}, term{balanceKey(t.To), t.Amount}, term{transferKey(t.ID), 1})
	})

	if b.flaw == SecondCall && err == nil {
		_, _ = b.store.Commit(ctx, event) // the audit finds its loss
	}
	return revision, err
}

// A term is a number to add to a key.
type term struct {
	key string
	n   int
}

func add(ctx context.Context, tx *kv.Tx, terms ...term) error {
	for _, t := range terms {
		e, err := tx.Get(ctx, t.key)
		if err != nil && !errors.Is(err, kv.ErrNotFound) {
			return err
		}
		tx.Add(kv.Put(t.key, []byte(strconv.Itoa(number(e)+t.n))))
	}
	return nil
}

// number returns the value of a key, or 0 if it is absent.
func number(e kv.Entry) int {
	n, _ := strconv.Atoi(string(e.Value)) // any other value unbalances the books
	return n
}
