package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/bench/versus/result"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

// steleJobs keeps the rows in a key-value store, and the jobs in a topic of their own.
type steleJobs struct {
	*steleSubject
	topic   string
	stores  []*kv.Store // by node, or that of the client
	queue   *stele.Queue
	workers queue.WorkConfig // of each node
	tenants int
	ordered bool
	filled  atomic.Int64 // jobs so far
}

// jobTopics numbers the topics of jobs, because several runs can share a cluster.
var jobTopics atomic.Int64

func (s *steleSubject) OpenJobs(ctx context.Context, cell result.Cell, _ int) (jobQueue, error) {
	j := &steleJobs{
		steleSubject: s,
		topic:        fmt.Sprint("jobs-", jobTopics.Add(1)),
		workers:      queue.WorkConfig{Workers: workersFor(cell) / len(s.nodes), Prefetch: s.prefetch},
		tenants:      cell.Tenants,
		ordered:      cell.Ordered,
	}

	_, err := s.nodes[0].CreateTopic(ctx, j.topic, stele.TopicConfig{Partitions: uint32(cell.Partitions), Replicas: uint32(len(s.nodes))})
	if err != nil {
		return nil, err
	}
	for _, node := range slices.Compact(slices.Clone(s.callers)) {
		store, err := kv.Open(ctx, node, "rows", kv.Config{})
		if err != nil {
			return nil, err
		}
		j.stores = append(j.stores, store)
	}

	cfg := stele.QueueConfig{OrderByKey: j.ordered}
	if j.tenants > 0 {
		// Each limit is the largest that a queue accepts.
		cfg.TenantHeader = "tenant"
		cfg.Concurrency = 4096
		cfg.TenantConcurrency = 4096
		cfg.Rate = 1e6
		cfg.TenantRate = 1e6
	}

	j.queue, err = s.nodes[0].CreateQueue(ctx, j.topic, "versus", cfg)
	return j, err
}

func (j *steleJobs) describe(mode string) (api, note string) {
	if mode == "decide" {
		return "Transact", "one Transact with a GetMany, a Put and a Produce, which waits for the job's arrival"
	}
	return "Commit", fmt.Sprintf("one Commit of a Put and a Produce, which waits for the job's arrival, with callers on all nodes; "+
		"each node has %d queue workers and a Prefetch of %d", j.workers.Workers, j.workers.Prefetch)
}

func (j *steleJobs) commit(ctx context.Context, caller, row int, value []byte) error {
	store := j.stores[caller%len(j.stores)]
	_, err := store.Commit(ctx, kv.Put(rowKey(row), value), kv.Produce(j.topic, stele.Record{Value: value}))
	return err
}

func (j *steleJobs) decide(ctx context.Context, caller, row int, value []byte) error {
	_, err := j.stores[caller%len(j.stores)].Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
		if _, err := tx.GetMany(ctx, rowKey(row), rowKey(row+1), rowKey(row+2)); err != nil {
			return err
		}
		return tx.Add(kv.Put(rowKey(row), value), kv.Produce(j.topic, stele.Record{Value: value}))
	})
	return err
}

func rowKey(row int) string { return fmt.Sprint("row/", row) }

func (j *steleJobs) fill(ctx context.Context, n int) error {
	records := make([]stele.Record, n)
	for i := range records {
		number := j.filled.Add(1)
		if j.tenants > 0 {
			records[i].Headers = []stele.Header{{Key: "tenant", Value: fmt.Append(nil, number%int64(j.tenants))}}
		}
		if j.ordered {
			records[i].Key = fmt.Append(nil, number)
		}
	}

	_, err := j.producers[0].Produce(ctx, j.topic, records...)
	return err
}

func (j *steleJobs) work(ctx context.Context, handle func([]byte)) error {
	for _, node := range j.nodes {
		started, err := service.Start(ctx, node, service.Config{}, func(_ context.Context, s *service.Service) error {
			s.WorkWith(j.topic, "versus", j.workers, func(_ context.Context, m stele.QueueMessage) error {
				handle(m.Value)
				return nil
			})
			return nil
		})
		if err != nil {
			return err
		}
		j.services = append(j.services, started)
	}
	return nil
}

func (j *steleJobs) pending(ctx context.Context) (int64, error) {
	status, err := j.queue.Status(ctx)
	return status.Depth, err
}
