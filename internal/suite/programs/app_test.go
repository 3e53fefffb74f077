//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

const (
	appSession    = 20 * time.Second
	appRevoke     = 5 * time.Second
	appVisibility = 10 * time.Second
	appRetention  = 30 * time.Second
	// retiredTopic is a child of "bookings" that a fault deletes with a grace period.
	retiredTopic = "archive"
)

// The prefix of a value tells handlers how to treat it.
const (
	plainValue  = "plain"
	flakyValue  = "flaky"  // fails once
	poisonValue = "poison" // always fails; only for the queue
	hungValue   = "hung"   // blocks its first handler until the application is released
)

// drawTopics returns the topics of an outage. They have mixed replica counts, and many
// more partitions than can move at once.
func drawTopics(rng *rand.Rand, nodes int) map[string]stele.TopicConfig {
	topics := map[string]stele.TopicConfig{
		"orders": {Partitions: 8, Replicas: 3, DeduplicationWindow: programWindow}, "pairs": {Partitions: 12, Replicas: 2},
		stateTopic: machineConfig, kvTopic: machineConfig, leaseTopic: machineConfig, scheduleTopic: machineConfig,
	}
	for _, name := range []string{
		retiredTopic, "alarms", "bookings", "credits", "debits", "events", "failed-tasks", "invoices", "mirror", "prices",
		"purchases", "reminders", "samples", "signups", "tasks",
	} {
		cfg := stele.TopicConfig{Partitions: 2, Replicas: uint32(min(nodes, drawFrom(rng, 1, 2, 3, 3, 3, 3, 3, 5)))}
		switch name {
		case "events":
			cfg.Partitions = 4
		case "failed-tasks":
			cfg.Partitions = 1
		case "prices":
			cfg.Partitions, cfg.Compact = 1, true
		case "bookings", "tasks", "samples":
			cfg.Retention.Age = appRetention
		}
		topics[name] = cfg
	}
	return topics
}

// An application is a service that runs on every node during an outage. It has a consumer
// group, queue workers and a transform, and records what they handled.
type application struct {
	ctx      context.Context
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	released chan struct{}
	release  func()

	mu        sync.Mutex
	producers map[int]*stele.Producer
	values    int
	acked     map[string][]string     // by topic
	offsets   map[string]stele.Offset // of the values that produce has written
	attempts  map[string]int          // calls of handlers, by value
	handled   map[string]chan struct{}
	hung      *stele.Consumer

	due          []dueValue
	failedWrites map[stele.TopicPartition][]failedWrite // since the last success
}

func newApplication() *application {
	a := &application{
		released: make(chan struct{}), producers: map[int]*stele.Producer{}, acked: map[string][]string{},
		attempts: map[string]int{}, handled: map[string]chan struct{}{}, offsets: map[string]stele.Offset{},
		failedWrites: map[stele.TopicPartition][]failedWrite{},
	}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.release = sync.OnceFunc(func() { close(a.released) })
	return a
}

// install creates the application's queue, attachments, state machine and stores.
func install(ctx context.Context, n *stele.Node) error {
	_, err := n.CreateQueue(ctx, "tasks", "workers", stele.QueueConfig{Visibility: appVisibility, MaxAttempts: 3, DeadLetter: "failed-tasks"})
	_, leaseErr := openLeases(ctx, n)
	_, scheduleErr := openScheduler(ctx, n)
	return errors.Join(err, leaseErr, scheduleErr, checkState(ctx, n, nil),
		n.Attach(ctx, "bookings", "mirror", stele.AttachConfig{}),
		n.Attach(ctx, "bookings", "reminders", stele.AttachConfig{Delay: childDelay}))
}

// start runs the application on a node. Like a real service, it restarts a loop that fails.
func (a *application) start(i int, n *stele.Node) {
	producer, _ := n.NewProducer(stele.ProducerConfig{}) // the node is open
	a.mu.Lock()
	a.producers[i] = producer
	a.mu.Unlock()
	for _, loop := range []func(*stele.Node){a.consume, a.transform, a.work, a.work} {
		a.wg.Go(func() {
			for loop(n); testcluster.SleepIn(a.ctx, time.Second) && n.Readiness().Code != stele.Closed; {
				loop(n)
			}
		})
	}
}

// follow keeps a topic reader open on one node, and counts what it reads as handled.
func (a *application) follow(n *stele.Node, topic string) {
	a.wg.Go(func() {
		for testcluster.SleepIn(a.ctx, time.Second) {
			r, err := n.NewTopicReader(a.ctx, stele.TopicReaderConfig{Topics: []string{topic}})
			if err != nil {
				continue
			}
			for record, err := range r.Records(a.ctx) {
				if err != nil {
					break
				}
				_ = a.handle(string(record.Value), nil) // plain values do not fail
			}
			r.Close()
		}
	})
}

func (a *application) stop() {
	a.release()
	a.cancel()
	a.wg.Wait()
}

func appConsumer(group, topic string) stele.ConsumerConfig {
	return stele.ConsumerConfig{Group: group, Topics: []string{topic}, SessionTimeout: appSession, RevokeTimeout: appRevoke}
}

func (a *application) consume(n *stele.Node) {
	consumer, err := n.NewConsumer(a.ctx, appConsumer("billing", "events"))
	if err != nil {
		return
	}
	defer consumer.Close(a.ctx)
	handler := func(_ context.Context, r stele.ConsumerRecord) error { return a.handle(string(r.Value), consumer) }
	for errors.Is(consumer.Run(a.ctx, handler), errHandler) {
	}
}

func (a *application) transform(n *stele.Node) {
	_ = n.Transform(a.ctx, appConsumer("shipping", "purchases"), func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
		if err := tx.ProduceTo(ctx, "invoices", r.Partition, r.Record); err != nil {
			return err
		}
		return a.handle(string(r.Value), nil)
	})
}

func (a *application) work(n *stele.Node) {
	if q, err := n.OpenQueue(a.ctx, "tasks", "workers"); err == nil {
		_ = q.Run(a.ctx, func(_ context.Context, m stele.QueueMessage) error { return a.handle(string(m.Value), nil) })
	}
}

var errHandler = errors.New("the handler failed")

func (a *application) handle(value string, consumer *stele.Consumer) error {
	kind, _, _ := strings.Cut(value, ".")
	a.mu.Lock()
	a.attempts[value]++
	first := a.attempts[value] == 1
	if kind == hungValue && first && consumer != nil {
		a.hung = consumer
	}
	a.mu.Unlock()
	switch {
	case kind == poisonValue, kind == flakyValue && first:
		return errHandler
	case kind == hungValue && first:
		<-a.released
	}
	done := a.done(value)
	a.mu.Lock()
	defer a.mu.Unlock()
	if !isClosed(done) {
		close(done)
	}
	return nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// done returns a channel that is closed once a handler has succeeded with value.
func (a *application) done(value string) chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.handled[value] == nil {
		a.handled[value] = make(chan struct{})
	}
	return a.handled[value]
}

func (a *application) await(ctx context.Context, value string) error {
	select {
	case <-a.done(value):
		return nil
	case <-ctx.Done():
		a.mu.Lock()
		defer a.mu.Unlock()
		return fmt.Errorf("%s is not handled, after %d attempts", value, a.attempts[value])
	}
}

// stuck reports whether a partition belongs to a consumer whose handler hangs.
func (a *application) stuck(tp stele.TopicPartition) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.hung != nil && !isClosed(a.released) && slices.Contains(a.hung.Assignment(), tp)
}

func (a *application) newValue(kind string) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.values++
	return fmt.Sprint(kind, ".", a.values)
}

func (a *application) acknowledge(topic, value string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.acked[topic] = append(a.acked[topic], value)
}

func (a *application) acknowledged() map[string][]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return maps.Clone(a.acked)
}

// produce writes a new value with node i's long-lived producer.
func (a *application) produce(ctx context.Context, i int, tp stele.TopicPartition, kind string) (value string, _ error) {
	a.mu.Lock()
	producer := a.producers[i]
	a.mu.Unlock()
	value = a.newValue(kind)
	at, err := producer.ProduceTo(ctx, tp.Topic, tp.Partition, stele.Record{Key: []byte("key"), Value: []byte(value)})
	a.noteWrite(i, tp, value, err)
	if err == nil {
		a.acknowledge(tp.Topic, value)
		a.mu.Lock()
		a.offsets[value] = at[0].Offset
		a.mu.Unlock()
	}
	return value, err
}

// transfer commits a new value to one partition each of "debits" and "credits".
func (a *application) transfer(ctx context.Context, t *stele.Transactor, partition uint32) (*stele.Tx, error) {
	tx, r := t.Begin(), stele.Record{Value: []byte(a.newValue(plainValue))}
	defer tx.Abort()
	err := errors.Join(tx.ProduceTo(ctx, "debits", partition, r), tx.ProduceTo(ctx, "credits", partition, r))
	if err == nil {
		err = tx.Commit(ctx)
	}
	if err == nil {
		a.acknowledge("debits", string(r.Value))
	}
	return tx, err
}

// check checks that the acknowledged values are stored and processed, and that no copy or
// transaction is repeated or torn.
func (a *application) check(ctx context.Context, n *stele.Node, acked map[string][]string) error {
	logs := map[string][]string{}
	for _, topic := range []string{"alarms", "orders", "signups", "events", "failed-tasks", "purchases", "invoices", "debits", "credits", "bookings", "mirror", "reminders"} {
		records, err := testcluster.ReadTopic(ctx, n, topic)
		for topic == "bookings" && errors.As(err, new(*stele.OutOfRangeError)) { // its retention overtook the reader
			records, err = testcluster.ReadTopic(ctx, n, topic)
		}
		if err != nil {
			return err
		}
		for _, r := range records {
			if slices.Contains(logs[topic], string(r.Value)) {
				return fmt.Errorf("%s has %s twice", topic, r.Value)
			}
			logs[topic] = append(logs[topic], string(r.Value))
		}
	}
	errs := []error{checkState(ctx, n, acked)}
	holds := func(topic string, values ...[]string) {
		for _, v := range slices.Concat(values...) {
			if !slices.Contains(logs[topic], v) {
				errs = append(errs, fmt.Errorf("%s lacks %s", topic, v))
				return
			}
		}
	}
	for _, topic := range []string{"alarms", "orders", "signups", "events"} {
		holds(topic, acked[topic])
	}
	holds("purchases", acked["purchases"], logs["invoices"])
	holds("invoices", logs["purchases"])
	holds("debits", acked["debits"], logs["credits"])
	holds("credits", logs["debits"])
	holds("mirror", acked["bookings"], logs["bookings"], logs["reminders"])
	holds("reminders", logs["mirror"])
	for _, v := range slices.Concat(logs["events"], acked["tasks"]) {
		if !isClosed(a.done(v)) && !slices.Contains(logs["failed-tasks"], v) {
			errs = append(errs, fmt.Errorf("%s is not handled", v))
		}
	}
	return errors.Join(errs...)
}
