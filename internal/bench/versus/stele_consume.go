package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
)

func (s *steleSubject) Consume(ctx context.Context, p int, n int64) (records, bytes int64, err error) {
	reader, err := s.nodes[p%len(s.nodes)].NewReader(ctx, stele.TopicPartition{Topic: steleTopic, Partition: uint32(p)}, stele.FromStart())
	if err != nil {
		return 0, 0, err
	}
	defer reader.Close()
	for records < n {
		view, err := reader.Fetch(ctx, mib)
		if err != nil {
			return records, bytes, err
		}
		for records < n && view.Next() {
			records++
			bytes += int64(len(view.Record().Value))
		}
		if err := view.Err(); err != nil {
			return records, bytes, err
		}
	}
	return records, bytes, nil
}

func (s *steleSubject) Tail(ctx context.Context, deliver func([]byte)) error {
	reader, err := s.nodes[s.gateway].NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{steleTopic}})
	if err != nil {
		return err
	}
	defer reader.Close()

	return deliverAll(reader.Records(ctx), func(r stele.TopicRecord) { deliver(r.Value) })
}

func (s *steleSubject) Follow(ctx context.Context, deliver func([]byte)) error {
	reader, err := s.callers[s.leader(0)].NewReader(ctx, stele.TopicPartition{Topic: steleTopic}, stele.FromStart())
	if err != nil {
		return err
	}
	defer reader.Close()

	return deliverAll(reader.Records(ctx), func(r stele.ReadRecord) { deliver(r.Value) })
}

// deliverAll passes on the records of a reader until that fails.
func deliverAll[R stele.TopicRecord | stele.ReadRecord](records iter.Seq2[R, error], deliver func(R)) error {
	for record, err := range records {
		if err != nil {
			return err
		}
		deliver(record)
	}
	return errors.New("reader ended")
}

type steleGroup struct {
	nodes  []*stele.Node
	config stele.ConsumerConfig
}

func (s *steleSubject) NewGroup(ctx context.Context, name string, batch int) (Subscription, error) {
	config := stele.ConsumerConfig{Group: name, Topics: []string{steleTopic}, MaxPollRecords: batch}
	if err := s.nodes[0].ResetGroup(ctx, name, steleTopic, stele.FromStart()); err != nil {
		return nil, err
	}

	g := &steleGroup{s.callers, config}
	if !s.remote {
		return g, nil
	}
	backlog, err := g.Pending(ctx)
	return &steleRunGroup{g, backlog}, err
}

func (g *steleGroup) Note() string {
	return fmt.Sprintf("a consumer group with as many members as partitions, spread over the nodes; Poll of up to %d records, "+
		"then a synced Commit; joining and rebalancing are measured", g.config.MaxPollRecords)
}

func (g *steleGroup) Work(ctx context.Context, worker int, acked func(int)) error {
	// A canceled join could leave a member behind until its session expires.
	uncanceled := context.WithoutCancel(ctx)
	consumer, err := g.nodes[worker%len(g.nodes)].NewConsumer(uncanceled, g.config)
	if err != nil {
		return err
	}
	defer consumer.Close(uncanceled)
	for {
		records, err := consumer.Poll(ctx)
		if err == nil {
			err = consumer.Commit(ctx)
		}
		if err != nil {
			return err
		}
		acked(len(records))
	}
}

func (g *steleGroup) Pending(ctx context.Context) (int64, error) {
	info, err := g.nodes[0].DescribeGroup(ctx, g.config.Group)
	return info.Lag, err
}

func (g *steleGroup) Delete(ctx context.Context) error {
	return g.nodes[0].DeleteGroup(ctx, g.config.Group)
}

// A steleRunGroup is a group with a single member, which calls Run.
type steleRunGroup struct {
	*steleGroup
	backlog int64
}

func (g *steleRunGroup) Note() string {
	return "a consumer group with one member, which calls Run and commits every 100 ms; joining, the last commit and leaving are measured"
}

// Work counts the backlog once the member has left, because Run commits in the background.
func (g *steleRunGroup) Work(ctx context.Context, worker int, acked func(int)) error {
	if worker > 0 {
		<-ctx.Done() // returning would stop the measurement
		return nil
	}

	consumer, err := g.nodes[0].NewConsumer(ctx, g.config)
	if err != nil {
		return err
	}

	running, stop := context.WithCancel(ctx)
	defer stop()
	var handled atomic.Int64
	err = consumer.Run(running, func(context.Context, stele.ConsumerRecord) error {
		if handled.Add(1) == g.backlog {
			stop()
		}
		return nil
	})
	if closeErr := consumer.Close(ctx); closeErr != nil || handled.Load() < g.backlog {
		return errors.Join(err, closeErr)
	}

	acked(int(g.backlog))
	return nil
}

type steleQueue struct {
	node    *stele.Node
	name    string
	handles []*stele.Queue // one for each node, or for the client
	batch   int
}

func (s *steleSubject) NewQueue(ctx context.Context, name string, workers, batch int, explicit bool) (Subscription, error) {
	q := &steleQueue{node: s.nodes[0], name: name, batch: batch}
	for _, node := range slices.Compact(slices.Clone(s.callers)) {
		handle, err := node.CreateQueue(ctx, steleTopic, name, stele.QueueConfig{})
		if err != nil {
			return nil, err
		}
		q.handles = append(q.handles, handle)
	}
	if batch > 1 || explicit {
		return q, nil
	}
	backlog, err := q.Pending(ctx)
	r := &steleRunQueue{steleQueue: q}
	r.unhandled.Store(backlog)
	r.handled, r.stop = context.WithCancel(context.Background())
	if s.prefetch == 0 {
		return r, err
	}

	config := queue.WorkConfig{Workers: max(workers/len(q.handles), 1), Prefetch: s.prefetch}
	return &stelePrefetchQueue{r, config}, err
}

func (q *steleQueue) Note() string {
	return fmt.Sprintf("a queue with workers on all calling nodes; Receive with a limit of %d, then Ack, both synced; no prefetch", q.batch)
}

func (q *steleQueue) Work(ctx context.Context, worker int, acked func(int)) error {
	for handle := q.handles[worker%len(q.handles)]; ; {
		messages, err := handle.Receive(ctx, q.batch)
		if err == nil {
			err = handle.Ack(ctx, messages...)
		}
		if err != nil {
			return err
		}
		acked(len(messages))
	}
}

func (q *steleQueue) Pending(ctx context.Context) (int64, error) {
	status, err := q.handles[0].Status(ctx)
	return status.Depth, err
}

func (q *steleQueue) Delete(ctx context.Context) error {
	return q.node.DeleteQueue(ctx, steleTopic, q.name)
}

// A steleRunQueue is a queue whose workers call Run.
type steleRunQueue struct {
	*steleQueue
	unhandled atomic.Int64
	handled   context.Context // ends when the whole backlog has reached a handler
	stop      context.CancelFunc
}

func (q *steleRunQueue) Note() string {
	return "a queue with workers on all calling nodes; " +
		"each calls Run, which leases short jobs in pairs, and waits until their acks are synced"
}

// Work counts a record when Run calls the handler again or returns, because both
// follow the record's acknowledgement.
func (q *steleRunQueue) Work(ctx context.Context, worker int, acked func(int)) error {
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(q.handled, cancel)()
	var busy bool
	err := q.handles[worker%len(q.handles)].Run(running, func(context.Context, stele.QueueMessage) error {
		if busy {
			acked(1)
		}
		busy = true
		if q.unhandled.Add(-1) == 0 {
			q.stop()
		}
		return nil
	})
	if q.handled.Err() != nil {
		if busy {
			acked(1)
		}
		<-ctx.Done() // returning would stop the measurement
	}
	return err
}

// A stelePrefetchQueue is a queue with one call of Work on each calling node.
type stelePrefetchQueue struct {
	*steleRunQueue
	config queue.WorkConfig
}

func (q *stelePrefetchQueue) Note() string {
	return fmt.Sprintf("a queue with one call of Work on each calling node, with %d workers and a Prefetch of %d; "+
		"starting, the last synced ack and stopping are measured", q.config.Workers, q.config.Prefetch)
}

// Work counts the backlog once every call of Queue.Work has returned, because handlers do not wait for their acks.
func (q *stelePrefetchQueue) Work(ctx context.Context, worker int, acked func(int)) error {
	if worker > 0 {
		<-ctx.Done() // returning would stop the measurement
		return nil
	}

	backlog := q.unhandled.Load()
	nodes, running := errgroup.WithContext(q.handled)
	defer context.AfterFunc(ctx, q.stop)()
	for _, handle := range q.handles {
		nodes.Go(func() error {
			return handle.Work(running, q.config, func(context.Context, stele.QueueMessage) error {
				if q.unhandled.Add(-1) == 0 {
					q.stop()
				}
				return nil
			})
		})
	}
	if err := nodes.Wait(); err != nil || q.unhandled.Load() > 0 {
		return err
	}

	acked(int(backlog))
	return nil
}
