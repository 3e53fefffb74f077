//go:build integration

package fleet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

// A load writes through random machines in several ways, and remembers what was acknowledged.
type load struct {
	f          *fleet
	operations map[string]operation
	stop       func()

	mu    sync.Mutex
	acked map[string][]string // values, by the name of the operation
	done  map[string]bool     // jobs that a worker has received
}

type operation func(ctx context.Context, node *stele.Node, value string) error

func (f *fleet) startLoad(partitions uint32) *load {
	setup := feature.On(f, f.first())
	setup.Create("orders", stele.TopicConfig{Partitions: partitions})
	setup.Create("jobs", stele.TopicConfig{})
	setup.OK(f.first().EnsureQueue(setup.Ctx, "jobs", "work", stele.QueueConfig{}))

	l := &load{f: f, done: map[string]bool{}}
	return l.start(map[string]operation{"produce": produce, "accept": accept, "transact": transact, "put": put, "work": l.work})
}

// startLightLoad writes only records and keys, which need no system topics.
func (f *fleet) startLightLoad(partitions uint32) *load {
	feature.On(f, f.first()).Create("orders", stele.TopicConfig{Partitions: partitions})

	l := &load{f: f}
	return l.start(map[string]operation{"produce": produce, "put": put})
}

func (l *load) start(operations map[string]operation) *load {
	ctx, cancel := context.WithCancel(l.f.Context())
	var writers sync.WaitGroup
	l.operations = operations
	l.acked = map[string][]string{}
	l.stop = func() { cancel(); writers.Wait() }
	l.f.Cleanup(l.stop)

	for name, op := range operations {
		writers.Go(func() { l.repeat(ctx, name, op) })
	}
	l.awaitProgress()
	return l
}

func (l *load) repeat(ctx context.Context, name string, op operation) {
	for i := 0; testcluster.SleepIn(ctx, rand.N(6*time.Second)); i++ {
		machines := l.f.all()
		if len(machines) == 0 {
			continue
		}
		node := machines[rand.N(len(machines))].node()
		if node == nil {
			continue
		}

		value := fmt.Sprint(name, i)
		call, cancel := context.WithTimeout(ctx, 5*time.Second)
		if op(call, node, value) == nil {
			l.mu.Lock()
			l.acked[name] = append(l.acked[name], value)
			l.mu.Unlock()
		}
		cancel()
	}
}

func record(value string) stele.Record { return stele.Record{Key: []byte(value), Value: []byte(value)} }

func produce(ctx context.Context, node *stele.Node, value string) error {
	p, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	return feature.ErrOf(p.Produce(ctx, "orders", record(value)))
}

func accept(ctx context.Context, node *stele.Node, value string) error {
	return feature.ErrOf(node.Accept(ctx, "orders", record(value)))
}

func transact(ctx context.Context, node *stele.Node, value string) error {
	t, err := node.NewTransactor(ctx, stele.TransactorConfig{})
	if err != nil {
		return err
	}
	defer t.Close(ctx)

	tx := t.Begin()
	for _, topic := range []string{"orders", "jobs"} {
		if err := tx.Produce(ctx, topic, record(value)); err != nil {
			return err
		}
	}
	return tx.Commit(ctx)
}

func put(ctx context.Context, node *stele.Node, value string) error {
	store, err := kv.Open(ctx, node, "keys", kv.Config{})
	if err != nil {
		return err
	}
	return feature.ErrOf(store.Put(ctx, value, []byte(value)))
}

func (l *load) work(ctx context.Context, node *stele.Node, _ string) error {
	q, err := node.OpenQueue(ctx, "jobs", "work")
	if err != nil {
		return err
	}
	jobs, err := q.Receive(ctx, 100)
	if err != nil {
		return err
	}

	l.mu.Lock()
	for _, job := range jobs {
		l.done[string(job.Value)] = true
	}
	l.mu.Unlock()
	return q.Ack(ctx, jobs...)
}

func (l *load) count(name string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked[name])
}

// awaitProgress waits until every operation has succeeded once more.
func (l *load) awaitProgress() {
	l.f.Helper()
	before := map[string]int{}
	for name := range l.operations {
		before[name] = l.count(name)
	}
	for name, n := range before {
		l.f.until(2*time.Minute, name+" succeeds", func() bool { return l.count(name) > n })
	}
}

// finish stops the load, and waits until the job of every acknowledged transaction has run.
func (l *load) finish() {
	l.awaitProgress()
	l.stop()

	f := l.f
	f.until(3*time.Minute, "the queue is empty", func() bool {
		_ = l.work(f.within(time.Second), f.first(), "") // it times out without jobs
		q, err := f.first().OpenQueue(f.within(time.Minute), "jobs", "work")
		require.NoError(f, err)
		status, err := q.Status(f.within(time.Minute))
		require.NoError(f, err)

		for _, value := range l.acked["transact"] {
			if !l.done[value] {
				return false
			}
		}
		return status.Depth == 0
	})
}

// verify checks, after finish, that all that was acknowledged is there, and nothing twice.
func (l *load) verify() {
	f := feature.On(l.f, l.f.first())
	stored := map[string]bool{}
	for _, r := range f.Read("orders") {
		require.False(f, stored[string(r.Value)], "%s is there twice", r.Value)
		stored[string(r.Value)] = true
	}
	for _, name := range []string{"produce", "accept", "transact"} {
		for _, value := range l.acked[name] {
			require.True(f, stored[value], "%s is lost", value)
		}
	}

	store, err := kv.Open(f.Ctx, l.f.first(), "keys", kv.Config{})
	require.NoError(f, err)
	for _, value := range l.acked["put"] {
		entry, err := store.Get(f.Ctx, value)
		require.NoError(f, err)
		require.Equal(f, value, string(entry.Value))
	}
}
