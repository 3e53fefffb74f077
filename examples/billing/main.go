// Billing is a service that keeps keys, events, jobs and timers consistent by changing them in one commit.
//
//   - accounts.go applies a charge to an account and publishes its event.
//   - dunning.go is a workflow that waits for days, and that a payment cancels.
//   - stopped.go finds the accounts whose charges fail, and skips a charge.
//
// The queue of the charges runs those of each account in order, and lets tenants take turns.
//
// Run it with "go run ./examples/billing -serve 127.0.0.1:8081", and try:
//
//	acme=127.0.0.1:8081/tenants/acme/accounts
//	curl -X PUT $acme/ann                                  # open an account
//	curl -X PUT $acme/ann/charges/1 -d '{"Cents":500}'     # charge it; a negative amount is a payment
//	curl $acme/ann                                         # its balance and its latest charges
//	curl -X PUT $acme/bob/charges/1 -d '{"Cents":500}'     # is retried, because bob is not open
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
	failed    = "failed"  // the topic of the dunning's dead letters
	workers   = 4         // for each queue, on each node
)

var (
	events = typed.JSON("events", func(e Event) string { return e.Account.String() })
	steps  = typed.JSON[Step]("dunning", nil)
	jobs   = typed.JSON("charges", func(c Charge) string { return c.Account.String() }).
		WithHeader("tenant", func(c Charge) string { return c.Account.Tenant })
)

var (
	// A dead letter would let the account's later charges go first. Without one, a charge is retried until it is skipped.
	jobsConfig  = stele.QueueConfig{TenantHeader: "tenant", OrderByKey: true}
	stepsConfig = stele.QueueConfig{DeadLetter: failed, MaxAttempts: 100}
)

func main() {
	service.Main(stele.Config{Cluster: "billing"}, setup)
}

// billing has one store, because a commit cannot span two. Each type of value has its own prefix.
type billing struct {
	store    *kv.Store
	accounts typed.Store[Account]
	charges  typed.Store[Charge]
	pending  typed.Store[Pending]
	queue    *stele.Queue // of the charges
}

func newBilling(store *kv.Store, queue *stele.Queue) *billing {
	return &billing{
		store:    store,
		accounts: typed.JSONStore[Account](store),
		charges:  typed.JSONStore[Charge](store),
		pending:  typed.JSONStore[Pending](store),
		queue:    queue,
	}
}

// setup runs on every node at every start.
func setup(ctx context.Context, s *service.Service) error {
	// OrderByKey needs a topic with one partition.
	month := stele.TopicConfig{Partitions: 1, Retention: stele.Retention{Age: 30 * 24 * time.Hour}}
	for _, name := range []string{events.Name, jobs.Name, steps.Name, failed} {
		if _, err := s.Node.EnsureTopic(ctx, name, month); err != nil {
			return err
		}
	}

	queue, err := s.Node.EnsureQueue(ctx, jobs.Name, queueName, jobsConfig)
	if err != nil {
		return err
	}
	if _, err := s.Node.EnsureQueue(ctx, steps.Name, queueName, stepsConfig); err != nil {
		return err
	}
	store, err := kv.Open(ctx, s.Node, "billing", kv.Config{})
	if err != nil {
		return err
	}

	b := newBilling(store, queue)
	s.Work(jobs.Name, queueName, workers, jobs.StoreWorker(store, b.apply))
	s.Work(steps.Name, queueName, workers, steps.StoreWorker(store, b.runStep))
	s.RepeatWith("stopped", "@every 1m", service.RepeatConfig{LatestOnly: true}, b.logStopped)
	b.route(s.Mux)
	return nil
}
