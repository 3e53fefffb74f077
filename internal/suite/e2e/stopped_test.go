//go:build integration

package e2e

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"maps"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kafka"
)

// blockingCalls holds calls by name, such as "Node.CreateTopic".
type blockingCalls map[string]func(context.Context) error

func errOf[T any](_ T, err error) error { return err }

func lastError[T any](records iter.Seq2[T, error]) (err error) {
	for _, err = range records {
	}
	return err
}

// idleListener accepts nothing until it is closed.
type idleListener chan struct{}

func (l idleListener) Accept() (net.Conn, error) { <-l; return nil, net.ErrClosed }
func (l idleListener) Close() error              { close(l); return nil }
func (l idleListener) Addr() net.Addr            { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9092} }

// onRead is an empty reader that calls a function.
type onRead func()

func (f onRead) Read([]byte) (int, error) { f(); return 0, io.EOF }

// blockingCallsOf prepares every call of n that can block. The idle ones wait for records
// on a healthy node. The others block once n is cut off.
func blockingCallsOf(t *testing.T, n *stele.Node) (idle, others blockingCalls) {
	ctx := t.Context()
	record, orders := stele.Record{Value: []byte("x")}, stele.TopicPartition{Topic: "orders"}
	check := func(err error) { t.Helper(); require.NoError(t, err) }
	check(errOf(n.CreateTopic(ctx, "orders", stele.TopicConfig{DeduplicationWindow: time.Hour})))
	check(errOf(n.CreateTopic(ctx, "dead", stele.TopicConfig{})))
	check(errOf(n.CreateTopic(ctx, "idle", stele.TopicConfig{})))
	check(errOf(n.CreateTopic(ctx, "table", stele.TopicConfig{Compact: true})))
	producer := func(cfg stele.ProducerConfig) *stele.Producer {
		p, err := n.NewProducer(cfg)
		check(err)
		return p
	}
	reader := func() *stele.Reader {
		r, err := n.NewReader(ctx, stele.TopicPartition{Topic: "idle"}, stele.FromStart())
		check(err)
		return r
	}
	group := func(name, topic string) stele.ConsumerConfig {
		return stele.ConsumerConfig{Group: name, Topics: []string{topic}, SessionTimeout: 5 * time.Minute}
	}
	consumer := func(name, topic string) *stele.Consumer {
		c, err := n.NewConsumer(ctx, group(name, topic))
		check(err)
		return c
	}
	transactor := func(c *stele.Consumer) *stele.Transactor {
		tr, err := n.NewTransactor(ctx, stele.TransactorConfig{Consumer: c})
		check(err)
		return tr
	}
	queue := func(topic string) *stele.Queue {
		q, err := n.CreateQueue(ctx, topic, "work", stele.QueueConfig{DeadLetter: "dead"})
		check(err)
		return q
	}

	fetching, ranging, polling, running, waiting := reader(), reader(), consumer("a", "idle"), consumer("b", "idle"), queue("idle")
	transforming := transactor(consumer("c", "idle"))
	scanning, err := n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"idle"}})
	check(err)
	transform := func(context.Context, *stele.Tx, stele.ConsumerRecord) error { return nil }
	idle = blockingCalls{
		"Reader.Fetch":        func(ctx context.Context) error { return errOf(fetching.Fetch(ctx, 1)) },
		"Reader.Records":      func(ctx context.Context) error { return lastError(ranging.Records(ctx)) },
		"TopicReader.Records": func(ctx context.Context) error { return lastError(scanning.Records(ctx)) },
		"Consumer.Poll":       func(ctx context.Context) error { return errOf(polling.Poll(ctx)) },
		"Consumer.Run": func(ctx context.Context) error {
			return running.Run(ctx, func(context.Context, stele.ConsumerRecord) error { return nil })
		},
		"Queue.Receive": func(ctx context.Context) error { return errOf(waiting.Receive(ctx, 1)) },
		"Queue.Run": func(ctx context.Context) error {
			return waiting.Run(ctx, func(context.Context, stele.QueueMessage) error { return nil })
		},
		"Transactor.Run": func(ctx context.Context) error { return transforming.Run(ctx, transform) },
		"Node.Transform": func(ctx context.Context) error { return n.Transform(ctx, group("d", "idle"), transform) },
		"kafka.Serve":    func(ctx context.Context) error { return kafka.Serve(ctx, n, make(idleListener), kafka.Config{}) },
	}

	p, unused := producer(stele.ProducerConfig{}), producer(stele.ProducerConfig{})
	small, named := producer(stele.ProducerConfig{MaxBufferedBytes: 1 << 20}), producer(stele.ProducerConfig{Name: "writer"})
	check(errOf(p.Produce(ctx, "orders", record)))
	check(errOf(small.Produce(ctx, "orders", record)))
	committing, work := consumer("e", "orders"), queue("orders")
	polled, err := committing.Poll(ctx)
	check(err)
	leased, err := work.Receive(ctx, 1)
	check(err)
	committed, open := transactor(nil).Begin(), transactor(nil).Begin()
	check(errors.Join(committed.Produce(ctx, "orders", record), open.Produce(ctx, "orders", record)))

	// Wait blocks only if Commit has had no time to see the delivery.
	brief, cancel := context.WithTimeout(ctx, time.Microsecond)
	defer cancel()
	for err := committed.Commit(brief); err != nil; err = committed.Commit(brief) {
		require.ErrorIs(t, err, stele.ErrOutcomeUnknown)
		time.Sleep(10 * time.Millisecond)
	}

	accepted := sync.OnceValues(func() (stele.Delivery, error) { return n.Accept(ctx, "orders", record) })
	var archive bytes.Buffer
	check(errOf(backup.Write(ctx, n, &archive, backup.Config{Topics: []string{"table"}})))
	async := func(ctx context.Context, p *stele.Producer, r stele.Record) error {
		done := make(chan error, 1)
		p.ProduceAsync(ctx, "orders", r, func(_ stele.Position, err error) { done <- err })
		return <-done
	}
	return idle, blockingCalls{
		"Producer.Produce":   func(ctx context.Context) error { return errOf(p.Produce(ctx, "orders", record)) },
		"Producer.ProduceTo": func(ctx context.Context) error { return errOf(unused.ProduceTo(ctx, "orders", 0, record)) },
		"Producer.ProduceOnce": func(ctx context.Context) error {
			_, _, err := p.ProduceOnce(ctx, "orders", "id", record)
			return err
		},
		"Producer.ProduceIf":    func(ctx context.Context) error { return p.ProduceIf(ctx, orders, 99, record) },
		"Producer.ProduceAsync": func(ctx context.Context) error { return async(ctx, p, record) },
		"Producer.ProduceAsync, full buffer": func(ctx context.Context) error {
			large := stele.Record{Value: make([]byte, 600<<10)}
			small.ProduceAsync(ctx, "orders", large, nil)
			return async(ctx, small, large)
		},
		"Producer.Claim":         named.Claim,
		"Consumer.Commit":        committing.Commit,
		"Consumer.CommitRecords": func(ctx context.Context) error { return committing.CommitRecords(ctx, polled...) },
		"Queue.Ack":              func(ctx context.Context) error { return work.Ack(ctx, leased...) },
		"Queue.Nack":             func(ctx context.Context) error { return work.Nack(ctx, 0, leased...) },
		"Queue.Extend":           func(ctx context.Context) error { return work.Extend(ctx, time.Minute, leased...) },
		"Queue.Reject":           func(ctx context.Context) error { return work.Reject(ctx, leased...) },
		"Queue.Replay":           func(ctx context.Context) error { return work.Replay(ctx, stele.FromStart()) },
		"Queue.RetryNow":         func(ctx context.Context) error { return errOf(work.RetryNow(ctx, nil)) },
		"Queue.Status":           func(ctx context.Context) error { return errOf(work.Status(ctx)) },
		"Tx.Commit":              open.Commit,
		"Tx.Wait":                committed.Wait,
		"Delivery.Wait": func(ctx context.Context) error {
			d, _ := accepted()
			return d.Wait(ctx)
		},
		"Node.FlushIngress": func(ctx context.Context) error {
			time.Sleep(100 * time.Millisecond) // for Delivery.Wait to accept its record
			return n.FlushIngress(ctx)
		},
		"backup.Write": func(ctx context.Context) error { return errOf(backup.Write(ctx, n, io.Discard, backup.Config{})) },
		"backup.Restore": func(ctx context.Context) error {
			return errOf(backup.Restore(ctx, n, backup.RestoreConfig{Rename: map[string]string{"table": "restored"}}, bytes.NewReader(archive.Bytes())))
		},

		"Node.WaitReady":     n.WaitReady,
		"Node.WaitInSync":    n.WaitInSync,
		"Node.PlanStop":      func(ctx context.Context) error { return errOf(n.PlanStop(ctx, "x")) },
		"Node.CreateTopic":   func(ctx context.Context) error { return errOf(n.CreateTopic(ctx, "new", stele.TopicConfig{})) },
		"Node.DescribeTopic": func(ctx context.Context) error { return errOf(n.DescribeTopic(ctx, "new")) },
		"Node.ListTopics":    func(ctx context.Context) error { return errOf(n.ListTopics(ctx)) },
		"Node.DeleteTopic":   func(ctx context.Context) error { return n.DeleteTopic(ctx, "new") },
		"Node.UndeleteTopic": func(ctx context.Context) error { return errOf(n.UndeleteTopic(ctx, "new")) },
		"Node.SetDeduplicationWindow": func(ctx context.Context) error {
			return errOf(n.SetDeduplicationWindow(ctx, "orders", time.Minute))
		},
		"Node.UpdateTopic": func(ctx context.Context) error {
			return errOf(n.UpdateTopic(ctx, "orders", func(c *stele.TopicConfig) { c.MaxRecordBytes = 1 << 20 }))
		},
		"Node.SetRetention": func(ctx context.Context) error {
			return errOf(n.SetRetention(ctx, "orders", stele.Retention{Age: time.Hour}))
		},
		"Node.AddPartitions": func(ctx context.Context) error { return errOf(n.AddPartitions(ctx, "orders", 2)) },
		"Node.SetReplicas":   func(ctx context.Context) error { return errOf(n.SetReplicas(ctx, "orders", 2)) },
		"Node.DeleteRecords": func(ctx context.Context) error { return n.DeleteRecords(ctx, orders, 1) },
		"Node.CompactTopic":  func(ctx context.Context) error { return n.CompactTopic(ctx, "table") },
		"Node.NewReader":     func(ctx context.Context) error { return errOf(n.NewReader(ctx, orders, stele.FromEnd())) },
		"Node.NewTopicReader": func(ctx context.Context) error {
			return errOf(n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, StopAtEnd: true}))
		},
		"Node.Offsets":            func(ctx context.Context) error { return errOf(n.Offsets(ctx, "orders")) },
		"Node.NewConsumer":        func(ctx context.Context) error { return errOf(n.NewConsumer(ctx, group("f", "orders"))) },
		"Node.ListGroups":         func(ctx context.Context) error { return errOf(n.ListGroups(ctx)) },
		"Node.DescribeGroup":      func(ctx context.Context) error { return errOf(n.DescribeGroup(ctx, "a")) },
		"Node.SeekGroup":          func(ctx context.Context) error { return n.SeekGroup(ctx, "g", "orders", stele.FromStart()) },
		"Node.ResetGroup":         func(ctx context.Context) error { return n.ResetGroup(ctx, "g", "orders", stele.FromStart()) },
		"Node.DeleteGroup":        func(ctx context.Context) error { return n.DeleteGroup(ctx, "g") },
		"Node.DeleteGroupOffsets": func(ctx context.Context) error { return n.DeleteGroupOffsets(ctx, "g", "orders") },
		"Node.NewTransactor":      func(ctx context.Context) error { return errOf(n.NewTransactor(ctx, stele.TransactorConfig{})) },
		"Node.EnsureTopic":        func(ctx context.Context) error { return errOf(n.EnsureTopic(ctx, "declared", stele.TopicConfig{})) },
		"Node.EnsureQueue": func(ctx context.Context) error {
			return errOf(n.EnsureQueue(ctx, "orders", "declared", stele.QueueConfig{}))
		},
		"Node.CreateQueue": func(ctx context.Context) error {
			return errOf(n.CreateQueue(ctx, "orders", "new", stele.QueueConfig{}))
		},
		"Node.OpenQueue":       func(ctx context.Context) error { return errOf(n.OpenQueue(ctx, "orders", "work")) },
		"Node.ListQueues":      func(ctx context.Context) error { return errOf(n.ListQueues(ctx, "orders")) },
		"Node.DeleteQueue":     func(ctx context.Context) error { return n.DeleteQueue(ctx, "orders", "new") },
		"Node.Attach":          func(ctx context.Context) error { return n.Attach(ctx, "orders", "idle", stele.AttachConfig{}) },
		"Node.SetDelay":        func(ctx context.Context) error { return n.SetDelay(ctx, "orders", "idle", time.Hour) },
		"Node.Detach":          func(ctx context.Context) error { return n.Detach(ctx, "orders", "idle") },
		"Node.ListAttachments": func(ctx context.Context) error { return errOf(n.ListAttachments(ctx, "orders")) },
		"Node.DescribeCluster": func(ctx context.Context) error { return errOf(n.DescribeCluster(ctx)) },
		"Node.Decommission":    func(ctx context.Context) error { return errOf(n.Decommission(ctx, "x", stele.DecommissionOptions{})) },
		"Node.PlanDecommission": func(ctx context.Context) error {
			return errOf(n.PlanDecommission(ctx, "x", stele.DecommissionOptions{}))
		},
		"Node.Promote":     func(ctx context.Context) error { return n.Promote(ctx, "x") },
		"Node.Forget":      func(ctx context.Context) error { return n.Forget(ctx, 999) },
		"Node.EndHold":     func(ctx context.Context) error { return n.EndHold(ctx, 1) },
		"Node.MoveReplica": func(ctx context.Context) error { return n.MoveReplica(ctx, orders, "x", "y") },

		"Node.TransferLeadership": func(ctx context.Context) error { return n.TransferLeadership(ctx, orders, "x") },
	}
}

// requireInterrupted starts the calls and has stop end node n. Each call must have been
// blocked until then, and must return at once with an error for which isReason holds.
func requireInterrupted(c *testcluster.Cluster, n *stele.Node, calls blockingCalls, stop func(), isReason func(error) bool) {
	t := c.T
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	stopped := func() bool {
		return slices.Contains([]stele.ReadinessCode{stele.Removed, stele.Fenced, stele.Failed}, n.Readiness().Code)
	}
	results := map[string]chan error{}
	for name, call := range calls {
		result := make(chan error, 1)
		results[name] = result
		running.Go(func() {
			for {
				// A call may reach a timeout of its own before the node learns that it must stop.
				began, err := time.Now(), call(ctx)
				if time.Since(began) <= time.Second || stopped() || ctx.Err() != nil || isReason(err) {
					result <- err
					return
				}
			}
		})
	}
	c.Sleep(time.Second)
	for name, result := range results {
		assert.Zero(t, len(result), "%s does not block", name)
	}
	stop()
	c.Eventually(stopped, "the node stops")
	require.Error(t, n.WaitReady(ctx)) // a removed node may still have to ask why
	c.Sleep(50 * time.Millisecond)
	for _, name := range slices.Sorted(maps.Keys(results)) {
		select {
		case err := <-results[name]:
			assert.True(t, isReason(err), "%s: %v", name, err)
			assert.True(t, errors.Is(err, stele.ErrClosed) || stele.OutcomeOf(err) == stele.OutcomeRefused, "%s: %v", name, err)
		default:
			t.Errorf("%s is still blocked", name)
		}
	}
}

func isRemoved(err error) bool { return errors.As(err, new(*stele.RemovedError)) }

func TestStoppedNodeInterruptsCalls(t *testing.T) {
	longtest.SkipSlow(t)
	run := func(name string, f func(c *testcluster.Cluster, n *stele.Node, idle, all blockingCalls)) {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Nodes: 4}, func(c *testcluster.Cluster) {
				c.StartAll()
				idle, all := blockingCallsOf(c.T, c.Node(3))
				maps.Copy(all, idle)
				f(c, c.Node(3), idle, all)
			})
		})
	}
	decommission := func(c *testcluster.Cluster, opts stele.DecommissionOptions) {
		d, err := c.Node(0).Decommission(c.T.Context(), c.Member(3).Name, opts)
		require.NoError(c.T, err)
		require.NoError(c.T, d.Wait(c.T.Context()))
	}

	run("decommissioned", func(c *testcluster.Cluster, n *stele.Node, idle, all blockingCalls) {
		requireInterrupted(c, n, idle, func() { decommission(c, stele.DecommissionOptions{}) }, isRemoved)
		err := all["Producer.Produce"](c.T.Context())
		require.True(c.T, isRemoved(err), "%v", err)
		require.ErrorIs(c.T, err, stele.ErrDraining)

		// A new method that takes a context must be added to the table or to this list.
		local := []string{"Bootstrap", "Close", "Shutdown", "Problems", "WaitToStop", "ReadinessChanges", "Accept", "AcceptTo", "Quarantine", "ReadQuarantined", "RestoreQuarantined", "ReclaimQuarantined"}
		for node, i := reflect.TypeOf(n), 0; i < node.NumMethod(); i++ {
			if m := node.Method(i); m.Type.NumIn() > 1 && m.Type.In(1) == reflect.TypeFor[context.Context]() && !slices.Contains(local, m.Name) {
				assert.NotNil(c.T, all["Node."+m.Name], "Node.%s is missing from blockingCallsOf", m.Name)
			}
		}
	})
	run("removed while cut off", func(c *testcluster.Cluster, n *stele.Node, _, all blockingCalls) {
		c.Isolate(3)
		c.Sleep(5 * time.Second)
		decommission(c, stele.DecommissionOptions{Force: true})
		requireInterrupted(c, n, all, func() { c.Rejoin(3) }, isRemoved)
	})
	run("fenced", func(c *testcluster.Cluster, n *stele.Node, _, all blockingCalls) {
		c.Isolate(3)
		c.Sleep(time.Second)
		for i := range 3 {
			c.Kill(i)
		}
		recoverFrom(c, 0)
		c.Start(0)
		requireInterrupted(c, n, all, func() { c.Rejoin(3) }, func(err error) bool { return errors.As(err, new(*stele.EpochFencedError)) })
	})
	// These block although the node has its network.
	run("stalled disks", func(c *testcluster.Cluster, n *stele.Node, _, _ blockingCalls) {
		ctx, record := c.T.Context(), stele.Record{Value: []byte("x")}
		var archive bytes.Buffer
		require.NoError(c.T, errOf(backup.Write(ctx, n, &archive, backup.Config{Topics: []string{"orders"}})))
		fail, resume := make(chan struct{}), make(chan struct{})
		defer close(resume)
		var loading atomic.Bool
		c.Member(3).FS.SetHook(func(op simfs.Op) error {
			switch {
			case op.Kind != simfs.OpSync:
			case strings.Contains(op.Path, "/ingress/"):
				<-resume
			case strings.Contains(op.Path, "/journal/") && loading.Load():
				<-fail
				return syscall.EIO
			}
			return nil
		})
		// The last frames arrive once the topic is staged.
		tail := archive.Len() - 20
		source := io.MultiReader(bytes.NewReader(archive.Bytes()[:tail]), onRead(func() {
			loading.Store(true)
			mustCreate(c, 0, "stalls", 1)
			c.Isolate(3)
		}), bytes.NewReader(archive.Bytes()[tail:]))
		requireInterrupted(c, n, blockingCalls{
			"Node.Accept":   func(ctx context.Context) error { return errOf(n.Accept(ctx, "orders", record)) },
			"Node.AcceptTo": func(ctx context.Context) error { return errOf(n.AcceptTo(ctx, "orders", 0, record)) },
			"backup.Restore": func(ctx context.Context) error {
				return errOf(backup.Restore(ctx, n, backup.RestoreConfig{NoGroups: true, Rename: map[string]string{"orders": "restored"}}, source))
			},
		}, func() { c.Eventually(loading.Load, "the topic is staged"); c.Sleep(3 * time.Second); close(fail) }, func(err error) bool { return errors.Is(err, syscall.EIO) })
	})
	run("journal fails", func(c *testcluster.Cluster, n *stele.Node, _, all blockingCalls) {
		fail := make(chan struct{})
		c.Member(3).FS.SetHook(func(op simfs.Op) error {
			if op.Kind != simfs.OpSync || !strings.Contains(op.Path, "/journal/") {
				return nil
			}
			<-fail
			return syscall.EIO
		})
		mustCreate(c, 0, "stalls", 1)
		c.Isolate(3)
		c.Sleep(3 * time.Second)
		requireInterrupted(c, n, all, func() { close(fail) }, func(err error) bool { return errors.Is(err, syscall.EIO) })
	})
}

// A node whose metadata has failed serves no requests, so it must not lead. Its replicas
// still complete a majority.
func TestFailedNodeHandsOverAndVotes(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		sick, _ := leadsOne(c, "orders")
		well := (sick + 1) % 3
		p, err := c.Node(well).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		produce := func() {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
			defer cancel()
			require.NoError(t, errOf(p.Produce(ctx, "orders", stele.Record{Value: []byte("x")})))
		}
		failMetadataLog(c, sick, nil)
		mustCreate(c, well, "more", 1)
		c.Eventually(func() bool { return c.Node(sick).Readiness().Code == stele.Failed }, "it fails")
		produce()
		c.Kill((sick + 2) % 3)
		produce()
	})
}
