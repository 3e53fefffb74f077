//go:build integration

package service

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

// workers is the number of queue workers, and also of transactors, in each process.
const workers = 8

const (
	// slowJob is how long a slow job takes. It ends within the drain.
	slowJob = 4 * time.Second
	// Requests for large values come in bursts, as for the images of a page.
	largeAtOnce = 50
	largeBytes  = 100 << 10
)

// A workload is the use of one feature.
type workload struct {
	feature string
	needs   string  // the feature whose writes it reads
	chance  float64 // that a seed draws it
	open    func(*process) (handler, error)

	share        float64 // its requests, relative to other workloads; 0 if it only runs in the background
	copies       float64 // the bytes that a request adds to the journal, in records
	writes       float64 // a request's usual latency, in writes; 0 if it never has a deadline
	serialWrites float64 // how long a request occupies one of the workers, in writes
}

var workloads = []workload{
	{feature: "produce", chance: 0.6, open: producing("orders"), share: 1, copies: 1, writes: 1},
	{feature: "reader", needs: "produce", chance: 0.5, open: reading},
	{feature: "group", needs: "produce", chance: 0.5, open: consuming},
	{feature: "produce-rarely", chance: 0.3, open: producing("metrics"), share: 0.2, copies: 1, writes: 1},
	{feature: "produce-async", chance: 0.7, open: producingAsync, share: 0.2, copies: 1},
	{feature: "enqueue", chance: 0.6, open: enqueuing, share: 0.4, copies: 0.1, serialWrites: 3},
	{feature: "queue", needs: "enqueue", chance: 1, open: working},
	{feature: "put", chance: 0.4, open: putting, share: 1, copies: 1.3, writes: 1.5},
	{feature: "get", needs: "put", chance: 0.7, open: getting, share: 0.5, writes: 1},
	{feature: "get-large", chance: 0.4, open: gettingLarge, share: 1, writes: 1.5},
	{feature: "transact", chance: 0.25, open: transacting, share: 0.4, copies: 2, writes: 2, serialWrites: 2},
	{feature: "lease", chance: 0.4, open: leading, share: 0.3},
}

func (c *cluster) createTopics() {
	// The order decides the placement, so it must be the same in every run.
	for _, topic := range []stele.TopicSpec{
		{Name: "orders", Config: stele.TopicConfig{Partitions: c.partitions}},
		{Name: "jobs", Config: stele.TopicConfig{Partitions: c.partitions}},
		{Name: "metrics", Config: stele.TopicConfig{Partitions: uint32(c.members), Replicas: c.metricsReplicas}},
		{Name: "receipts"},
		{Name: "dead"},
	} {
		if c.aged && topic.Name == "orders" {
			continue // it is part of the past
		}

		_, err := c.Node(0).CreateTopic(c.ctx, topic.Name, topic.Config)
		require.NoError(c.t, err)
	}

	for i := range c.declared {
		_, err := c.Node(0).EnsureTopic(c.ctx, fmt.Sprint("tenant-", i), declaration(0))
		require.NoError(c.t, err)
	}

	if c.has("get-large") {
		store, err := kv.Open(c.ctx, c.Node(0), "images", storeConfig)
		require.NoError(c.t, err)
		_, err = store.Put(c.ctx, "image", valueOf(0, largeBytes))
		require.NoError(c.t, err)
	}
}

// declaration returns the configuration of a declared topic in a version of the program.
func declaration(version int64) stele.TopicConfig {
	return stele.TopicConfig{
		Replicas:  1,
		Retention: stele.Retention{Age: time.Duration(1+version) * 24 * time.Hour},
	}
}

// declare raises the retention of the declared topics, all at once. A call succeeds only if it has taken effect.
func (p *process) declare() {
	config := declaration(p.starts.Add(1))

	var calls sync.WaitGroup
	defer calls.Wait()
	for i := range p.declared {
		calls.Go(func() {
			p.ledger.call("declare", func(int) error {
				topic, err := p.node.EnsureTopic(p.ctx, fmt.Sprint("tenant-", i), config)
				if err == nil && topic.Config.Retention.Age < config.Retention.Age {
					return errors.New("the old retention is still in effect")
				}
				return err
			})
		})
	}
}

// valueOf returns an incompressible value that begins with the ID of its request.
func valueOf(id, bytes int) []byte {
	value := binary.BigEndian.AppendUint64(make([]byte, 0, bytes), uint64(id))
	for random := rand.NewPCG(1, uint64(id)); len(value)+8 <= bytes; {
		value = binary.BigEndian.AppendUint64(value, random.Uint64())
	}
	return value
}

func idOf(value []byte) int { return int(binary.BigEndian.Uint64(value)) }

// keyOf has few results, and storeConfig keeps little history, so that the size of a store's snapshot is in
// proportion to the low rates of a run.
func keyOf(id int) string { return fmt.Sprint("key-", id%20) }

var storeConfig = kv.Config{HistoryBytes: 8 << 10}

func (p *process) recordOf(id int) stele.Record {
	return stele.Record{
		Key:   []byte(keyOf(id)),
		Value: valueOf(id, p.recordBytes),
	}
}

func producing(topic string) func(*process) (handler, error) {
	return func(p *process) (handler, error) {
		return func(ctx context.Context, id int) error {
			_, err := p.producer.Produce(ctx, topic, p.recordOf(id))
			return err
		}, nil
	}
}

func enqueuing(p *process) (handler, error) {
	return func(ctx context.Context, id int) error {
		_, err := p.producer.Produce(ctx, "jobs", stele.Record{Value: valueOf(id, p.recordBytes/10)})
		return err
	}, nil
}

func producingAsync(p *process) (handler, error) {
	return func(ctx context.Context, id int) error {
		result := make(chan error, 1)
		p.producer.ProduceAsync(ctx, "metrics", p.recordOf(id), func(_ stele.Position, err error) { result <- err })
		return <-result
	}, nil
}

// reading reads all orders in every process, as for a view in memory.
func reading(p *process) (handler, error) {
	reader, err := p.node.NewTopicReader(p.ctx, stele.TopicReaderConfig{Topics: []string{"orders"}})
	if err != nil {
		return nil, err
	}

	p.inBackground("reader", func() error {
		for record, err := range reader.Records(p.ctx) {
			if err != nil {
				return err
			}
			if id := idOf(record.Value); id != pastID {
				_ = p.ledger.deliver(delivery{"reader", p.machine, id}, func() error { return nil })
			}
		}
		return nil
	})
	return nil, nil
}

// confirm is the work of a handler. Nothing in it can fail, except Stele.
func (p *process) confirm(ctx context.Context, id int) error {
	_, err := p.producer.Produce(ctx, "receipts", stele.Record{Value: valueOf(id, 8)})
	return err
}

func consuming(p *process) (handler, error) {
	consumer, err := p.node.NewConsumer(p.ctx, stele.ConsumerConfig{
		Group:       "billing",
		Topics:      []string{"orders"},
		DeadLetter:  "dead",
		MaxAttempts: p.maxAttempts,
	})
	if err != nil {
		return nil, err
	}

	// A consumer handles one record at a time, so it keeps up only if few of them need a write.
	every := int(math.Ceil(p.rate(p.workload("produce")) * p.usualLatency().Seconds() / 0.3))

	p.inBackground("group", func() error {
		return consumer.Run(p.ctx, func(ctx context.Context, record stele.ConsumerRecord) error {
			id := idOf(record.Value)
			if id == pastID {
				return nil
			}

			return p.ledger.deliver(delivery{"group", anyMachine, id}, func() error {
				if id%every != 0 {
					return nil
				}
				return p.confirm(ctx, id)
			})
		})
	})
	return nil, nil
}

func working(p *process) (handler, error) {
	jobs, err := p.node.EnsureQueue(p.ctx, "jobs", "workers", stele.QueueConfig{
		DeadLetter:  "dead",
		MaxAttempts: p.maxAttempts,
		Visibility:  8 * time.Second, // so that the jobs of a crashed process return within the run
	})
	if err != nil {
		return nil, err
	}

	// Slow jobs keep about three workers of each process busy.
	enqueued := p.rate(p.workload("enqueue"))
	every := int(math.Ceil(enqueued * slowJob.Seconds() / float64(3*len(p.machines))))

	handle := func(ctx context.Context, job stele.QueueMessage) error {
		id := idOf(job.Value)
		return p.ledger.deliver(delivery{"queue", anyMachine, id}, func() error {
			if p.slowJobs && rand.NewPCG(2, uint64(id)).Uint64()%uint64(every) == 0 {
				select {
				case <-time.After(slowJob):
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			return p.confirm(ctx, id)
		})
	}

	if !p.archive {
		p.inBackground("queue", func() error { return jobs.Work(p.ctx, queue.WorkConfig{Workers: workers}, handle) })
		return nil, nil
	}

	s, err := service.Start(p.ctx, p.node, service.Config{Drain: drain}, func(_ context.Context, s *service.Service) error {
		s.Work("jobs", "workers", workers, handle)
		return nil
	})
	if err != nil {
		return nil, err
	}

	p.service.Store(s)
	p.running.Go(func() {
		<-p.ctx.Done()
		_ = s.Stop(context.Background()) // after a crash, or for the second time
	})
	return nil, nil
}

func (c *cluster) countDeadLetters() {
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()

	node := c.Node(c.bystander())
	cfg := stele.TopicReaderConfig{
		Topics:    []string{"dead"},
		StopAtEnd: true,
	}

	// The disks may still be writing the backlog of an outage, for longer than a read of the metadata waits.
	reader, err := node.NewTopicReader(ctx, cfg)
	for errors.Is(err, stele.ErrRetry) && ctx.Err() == nil {
		time.Sleep(time.Second)
		reader, err = node.NewTopicReader(ctx, cfg)
	}
	require.NoError(c.t, err)
	defer reader.Close()

	for letter, err := range reader.Records(ctx) {
		require.NoError(c.t, err)
		c.ledger.deadLetter(idOf(letter.Value))
	}
}

func putting(p *process) (handler, error) {
	store, err := kv.Open(p.ctx, p.node, aged.Store, storeConfig)
	return func(ctx context.Context, id int) error {
		_, err := store.Put(ctx, keyOf(id), valueOf(id, p.recordBytes))
		return err
	}, err
}

func getting(p *process) (handler, error) {
	store, err := kv.Open(p.ctx, p.node, aged.Store, storeConfig)
	return func(ctx context.Context, id int) error {
		if _, err := store.Get(ctx, keyOf(id)); !errors.Is(err, kv.ErrNotFound) {
			return err
		}
		return nil
	}, err
}

func gettingLarge(p *process) (handler, error) {
	store, err := kv.Open(p.ctx, p.node, "images", storeConfig)
	return func(ctx context.Context, _ int) error {
		_, err := store.Get(ctx, "image")
		return err
	}, err
}

func transacting(p *process) (handler, error) {
	idle := make(chan *stele.Transactor, workers)
	for range workers {
		transactor, err := p.node.NewTransactor(p.ctx, stele.TransactorConfig{})
		if err != nil {
			return nil, err
		}
		idle <- transactor
	}

	return func(ctx context.Context, id int) error {
		var transactor *stele.Transactor
		select {
		case transactor = <-idle:
			defer func() { idle <- transactor }()
		case <-ctx.Done():
			return ctx.Err()
		}

		tx := transactor.Begin()
		defer tx.Abort()
		if err := tx.Produce(ctx, "receipts", p.recordOf(id)); err != nil {
			return err
		}
		return tx.Commit(ctx)
	}, nil
}

// leading elects one process. A request succeeds if any process has the lease.
func leading(p *process) (handler, error) {
	leases, err := lease.Open(p.ctx, p.node, "locks", lease.Config{})
	if err != nil {
		return nil, err
	}

	p.inBackground("lease", func() error {
		return leases.Run(p.ctx, "leader", lease.Options{}, func(ctx context.Context, _ lease.Token) error {
			p.holders.Add(1)
			defer p.holders.Add(-1)
			p.t.Logf("%s: %s has the lease", time.Now().Format(time.StampMilli), p.nameOf(p.machine))

			<-ctx.Done()
			p.t.Logf("%s: %s no longer has the lease: %v", time.Now().Format(time.StampMilli), p.nameOf(p.machine), context.Cause(ctx))
			if p.serves() {
				p.ledger.add("lease", "lost", 1)
			}
			return ctx.Err()
		})
	})

	return func(context.Context, int) error {
		if p.holders.Load() == 0 {
			return errors.New("no process has the lease")
		}
		return nil
	}, nil
}
