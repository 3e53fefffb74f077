// Billing is a service that keeps keys, events, jobs and timers consistent by changing them in one commit.
//
//   - accounts.go applies a charge to an account and publishes its event.
//   - dunning.go is a workflow that waits for days, and that a payment cancels.
//   - order.go runs each account's charges in order, and lets tenants take turns, on one queue.
//
// Run it with "go run ./examples/billing -serve 127.0.0.1:8081", and try:
//
//	acme=127.0.0.1:8081/tenants/acme/accounts
//	curl -X PUT $acme/ann                                  # open an account
//	curl -X PUT $acme/ann/charges/1 -d '{"Cents":500}'     # charge it; a negative amount is a payment
//	curl $acme/ann                                         # its balance and its latest charges
//	curl -X PUT $acme/bob/charges/1 -d '{"Cents":500}'     # stops at a dead letter, because bob is not open
//	curl 127.0.0.1:8081/stopped                            # lists bob after a minute
//	curl -X POST $acme/bob/charges/1/skip                  # lets bob's later charges run
//
// It does not authenticate its callers.
package main

import (
	"context"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/typed"
)

const (
	queueName = "billing" // of both queues
	failed    = "failed"  // the topic of their dead letters
	workers   = 4         // for each queue, on each node
)

var (
	events = typed.JSON("events", func(e Event) string { return e.Account.String() })
	jobs   = typed.JSON[Job]("jobs", nil)
	steps  = typed.JSON[Step]("dunning", nil)
)

func main() {
	service.Main(stele.Config{Cluster: "billing"}, setup)
}

// billing has one store, because a commit cannot span two. Each type of value has its own prefix.
type billing struct {
	store    *kv.Store
	accounts typed.Store[Account]
	charges  typed.Store[Charge]
	lines    typed.Store[line]
}

func newBilling(store *kv.Store) *billing {
	return &billing{
		store:    store,
		accounts: typed.JSONStore[Account](store),
		charges:  typed.JSONStore[Charge](store),
		lines:    typed.JSONStore[line](store),
	}
}

// setup runs on every node at every start.
func setup(ctx context.Context, s *service.Service) error {
	month := stele.TopicConfig{Retention: stele.Retention{Age: 30 * 24 * time.Hour}}
	for _, name := range []string{events.Name, jobs.Name, steps.Name, failed} {
		if _, err := s.Node.EnsureTopic(ctx, name, month); err != nil {
			return err
		}
	}
	for _, name := range []string{jobs.Name, steps.Name} {
		if _, err := s.Node.EnsureQueue(ctx, name, queueName, stele.QueueConfig{DeadLetter: failed, MaxAttempts: 100}); err != nil {
			return err
		}
	}
	store, err := kv.Open(ctx, s.Node, "billing", kv.Config{})
	if err != nil {
		return err
	}

	b := newBilling(store)
	s.Work(jobs.Name, queueName, workers, jobs.StoreWorker(store, b.runJob))
	s.Work(steps.Name, queueName, workers, steps.StoreWorker(store, b.runStep))
	s.RepeatWith("stopped", "@every 1m", service.RepeatConfig{LatestOnly: true}, b.logStopped)
	b.route(s.Mux)
	return nil
}
