// Package mailer is a workload for a queue with tenants, priorities, order and limits, with an audit of the result.
//
// Senders produce jobs, workers of every kind handle them, and operators cancel jobs and pause tenants. All of them
// report what they do as an [Event]. At the end, [Audit] compares the events with the [Books].
//
// Order and limits apply to leases, and a handler can outlive its lease. So a handler ends by extending its lease,
// which succeeds only if the lease has lasted until then. The audit relies on no other knowledge of leases.
package mailer

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

// The topics of a mailer, which the test creates.
const (
	Jobs    = "mailer-jobs"
	Letters = "mailer-letters"
)

// JobsConfig makes the queue postpone long delays and delete their records, so that only its store knows their keys.
var JobsConfig = stele.TopicConfig{Retention: stele.Retention{Bytes: 1 << 40}}

const (
	queueName = "mailer"
	surgeJobs = 24 // enough to exceed each limit
)

var (
	tenants = []string{"", "acme", "bolt", "core"}
	// keys are the same for all tenants, whose jobs must not wait for each other.
	keys       = []string{"", "ann", "bob", "cy"}
	priorities = []string{"", "1", "2", "3", "4", "5", "urgent"}
)

// Config is the same for all nodes of a test.
type Config struct {
	Speed      int           // multiplies the rates, and divides the durations of jobs; at least 1
	Visibility time.Duration // of the queue. Unless it is 0, some handlers outlast it.
	Flaw       Flaw
}

// promised returns the settings that the audit checks.
func (c Config) promised() stele.QueueConfig {
	return stele.QueueConfig{
		Visibility:         c.Visibility,
		DeadLetter:         Letters,
		DeadLetterCanceled: true,
		MaxAttempts:        4,
		RetryDelay:         c.scale(500 * time.Millisecond),
		DeleteFinished:     true,
		TenantHeader:       "tenant",
		PriorityHeader:     "priority",
		OrderByKey:         true,
		Concurrency:        4,
		TenantConcurrency:  2,
		Rate:               6 * float64(c.Speed),
		TenantRate:         3 * float64(c.Speed),
	}
}

func (c Config) scale(d time.Duration) time.Duration { return d / time.Duration(c.Speed) }

// A Flaw names a setting that the queue lacks on purpose, to show that the audit notices.
type Flaw string

var flaws = map[Flaw]func(*stele.QueueConfig){
	"":                   func(*stele.QueueConfig) {},
	"order":              func(c *stele.QueueConfig) { c.OrderByKey = false },
	"concurrency":        func(c *stele.QueueConfig) { c.Concurrency = 0 },
	"tenant-concurrency": func(c *stele.QueueConfig) { c.TenantConcurrency = 0 },
	"rate":               func(c *stele.QueueConfig) { c.Rate = 0 },
	"tenant-rate":        func(c *stele.QueueConfig) { c.TenantRate = 0 },
}

// Set implements flag.Value.
func (f *Flaw) Set(text string) error {
	*f = Flaw(text)
	if flaws[*f] == nil {
		return fmt.Errorf("want one of %q", slices.Sorted(maps.Keys(flaws)))
	}
	return nil
}

func (f *Flaw) String() string { return string(*f) }

// A Mailer is the workload on one member or client. It is safe for concurrent use.
type Mailer struct {
	cfg      Config
	node     *stele.Node
	queue    *stele.Queue
	producer *stele.Producer
	record   func(Event)
}

// Open creates the queue, unless it exists. record is called concurrently, and must store the event before it returns.
func Open(ctx context.Context, n *stele.Node, cfg Config, record func(Event)) (*Mailer, error) {
	settings := cfg.promised()
	flaws[cfg.Flaw](&settings)
	queue, err := n.CreateQueue(ctx, Jobs, queueName, settings)
	if err != nil {
		return nil, err
	}

	producer, err := n.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return nil, err
	}
	return &Mailer{cfg: cfg, node: n, queue: queue, producer: producer, record: record}, nil
}

// Close ends the producer, which may still have records of calls that gave up.
func (m *Mailer) Close(ctx context.Context) error { return m.producer.Close(ctx) }

// A Job is the value of a record.
type Job struct {
	ID          uint64
	Tenant, Key string
	Made        time.Time     // before it was produced
	Takes       time.Duration // for each attempt
	Poison      bool          // every attempt fails
}

func decode(value []byte) (job Job) {
	_ = json.Unmarshal(value, &job) // the audit refuses a job without an ID
	return job
}

func draw[T any](values ...T) T { return values[rand.N(len(values))] }

func (m *Mailer) newJob(tenant string) Job {
	return Job{
		ID:     1 + rand.Uint64N(1<<62),
		Tenant: tenant,
		Key:    draw(keys...),
		Made:   time.Now(),
		Takes:  m.cfg.scale(draw(0, rand.N(100*time.Millisecond), rand.N(2*time.Second))),
		Poison: rand.N(30) == 0,
	}
}

// Send produces one job, or sometimes a surge.
func (m *Mailer) Send(ctx context.Context) error {
	if rand.N(16) > 0 {
		return m.send(ctx, m.newJob(draw(tenants...)))
	}

	// Quick jobs meet the rates, and the others meet the limits of concurrency.
	quick := rand.N(2) == 0
	owners := draw(tenants, []string{draw(tenants...)})
	jobs := make([]Job, surgeJobs)
	for i := range jobs {
		jobs[i] = m.newJob(draw(owners...))
		if quick {
			jobs[i].Takes = 0
		}
	}
	return m.send(ctx, jobs...)
}

func (m *Mailer) send(ctx context.Context, jobs ...Job) error {
	var records []stele.Record
	for _, job := range jobs {
		value, err := json.Marshal(job)
		if err != nil {
			return err
		}

		headers := []stele.Header{{Key: "priority", Value: []byte(draw(priorities...))}}
		if job.Tenant != "" {
			headers = append(headers, stele.Header{Key: "tenant", Value: []byte(job.Tenant)})
		}
		records = append(records, stele.Record{Key: []byte(job.Key), Value: value, Headers: headers})
	}

	positions, err := m.producer.ProduceTo(ctx, Jobs, 0, records...)
	if err != nil {
		return err
	}
	for i, at := range positions {
		m.record(Event{Kind: Sent, At: time.Now(), Job: jobs[i], Offset: at.Offset})
	}
	return nil
}
