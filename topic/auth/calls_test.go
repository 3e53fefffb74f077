package auth_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/topic/topictest"
)

// A call is one use of the API. needs lists the accesses that it takes, separated by commas. If it
// lists no "describe", it may describe everything.
type call struct {
	name, needs string
	do          func() error
}

// first returns the first error of a sequence, without waiting for a second element.
func first[T any](all iter.Seq2[T, error]) error {
	for _, err := range all {
		return err
	}
	return nil
}

// then calls f with the result of a call that has succeeded.
func then[T any](v T, err error) func(f func(T) error) error {
	return func(f func(T) error) error {
		if err != nil {
			return err
		}
		return f(v)
	}
}

var errEnough = errors.New("enough")

// once runs a loop until its handler has been called.
func once(ctx context.Context, run func(ctx context.Context, stop func()) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err := run(ctx, func() { cancel(errEnough) })
	if context.Cause(ctx) != errEnough {
		return cmp.Or(err, errors.New("the loop has ended"))
	}
	return nil
}

type nothing struct{}

func (nothing) Apply(state.Entry) (int, error) { return 0, nil }
func (nothing) Snapshot() (io.WriterTo, error) { return new(bytes.Reader), nil }
func (nothing) Restore(io.Reader) error        { return nil }

// calls returns calls that succeed if they are made in order. Each word of a name that is that of a
// method covers the method.
func calls(ctx context.Context, n *stele.Node) []call {
	return slices.Concat(topicCalls(ctx, n), groupCalls(ctx, n), queueCalls(ctx, n), storeCalls(ctx, n), finalCalls(ctx, n))
}

func topicCalls(ctx context.Context, n *stele.Node) []call {
	in := stele.TopicPartition{Topic: "in"}
	producing := func(cfg stele.ProducerConfig, f func(*stele.Producer) error) func() error {
		return func() error { p := must(n.NewProducer(cfg)); defer p.Close(ctx); return f(p) }
	}
	produce := func(p *stele.Producer) error { return errOf(p.ProduceTo(ctx, "in", 0, record, record, record)) }
	ensure := func(name string, cfg stele.TopicConfig) func() error {
		return func() error { return errOf(n.EnsureTopic(ctx, name, cfg)) }
	}
	return []call{
		{"CreateTopic", "create topic:in", func() error { return errOf(n.CreateTopic(ctx, "in", stele.TopicConfig{})) }},
		{"EnsureTopic", "create topic:out", ensure("out", stele.TopicConfig{Partitions: 3})},
		{"EnsureTopic that exists", "", ensure("out", stele.TopicConfig{Partitions: 3})},
		{"EnsureTopic", "create topic:dead", ensure("dead", stele.TopicConfig{})},
		{"EnsureTopic", "create topic:child", ensure("child", stele.TopicConfig{})},
		{"EnsureTopic", "create topic:table", ensure("table", stele.TopicConfig{Compact: true})},
		{"DescribeTopic", "", func() error { return errOf(n.DescribeTopic(ctx, "in")) }},
		{"ListTopics", "", func() error { return errOf(n.ListTopics(ctx)) }},
		{"DescribeCluster", "", func() error { return errOf(n.DescribeCluster(ctx)) }},
		{"WaitReady", "", func() error { return n.WaitReady(ctx) }},
		{"WaitInSync", "", func() error { return n.WaitInSync(ctx) }},
		{"SetRetention", "alter topic:in", func() error { return errOf(n.SetRetention(ctx, "in", stele.Retention{Age: 24 * time.Hour})) }},
		{"SetDeduplicationWindow", "alter topic:out", func() error { return errOf(n.SetDeduplicationWindow(ctx, "out", time.Hour)) }},
		{"UpdateTopic", "alter topic:in", func() error {
			return errOf(n.UpdateTopic(ctx, "in", func(c *stele.TopicConfig) { c.MaxBatchBytes = 1 << 20 }))
		}},
		{"NewProducer Producer.ProduceTo", "write topic:in", producing(stele.ProducerConfig{}, produce)},
		{"anonymous producer", "write topic:in", producing(stele.ProducerConfig{Anonymous: true}, produce)},
		{"Producer.Claim", "write producer:p", producing(stele.ProducerConfig{Name: "p"}, func(p *stele.Producer) error { return p.Claim(ctx) })},
		{"Producer.ProduceIf", "write topic:in", producing(stele.ProducerConfig{}, func(p *stele.Producer) error { return p.ProduceIf(ctx, in, 6, record) })},
		{"Producer.Produce", "write topic:in", producing(stele.ProducerConfig{}, func(p *stele.Producer) error {
			return errOf(p.Produce(ctx, "in", slices.Repeat([]stele.Record{record}, 12)...))
		})},
		{"Producer.ProduceAsync", "write topic:table", producing(stele.ProducerConfig{}, func(p *stele.Producer) error {
			done := make(chan error, 1)
			p.ProduceAsync(ctx, "table", record, func(_ stele.Position, err error) { done <- err })
			return <-done
		})},
		{"Producer.ProduceToAsync", "write topic:table", producing(stele.ProducerConfig{}, func(p *stele.Producer) error {
			done := make(chan error, 1)
			p.ProduceToAsync(ctx, "table", 0, record, func(_ stele.Position, err error) { done <- err })
			return <-done
		})},
		{"Producer.ProduceOnce", "write topic:out", producing(stele.ProducerConfig{}, func(p *stele.Producer) error {
			_, _, err := p.ProduceOnce(ctx, "out", "id", record)
			return err
		})},
		{"Offsets", "describe topic:in", func() error { return errOf(n.Offsets(ctx, "in")) }},
		{"NewReader Reader.Records", "view topic:in", func() error {
			return then(n.NewReader(ctx, in, stele.FromStart()))(func(r *stele.Reader) error { defer r.Close(); return first(r.Records(ctx)) })
		}},
		{"Reader.Fetch", "view topic:in", func() error {
			return then(n.NewReader(ctx, in, stele.FromStart()))(func(r *stele.Reader) error { defer r.Close(); return errOf(r.Fetch(ctx, 1<<10)) })
		}},
		{"NewTopicReader TopicReader.Records", "view topic:in, describe topic:in", func() error {
			return then(n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"in"}}))(func(r *stele.TopicReader) error {
				defer r.Close()
				return first(r.Records(ctx))
			})
		}},
		{"TopicReader.WaitCaughtUp", "view topic:in, describe topic:in", func() error {
			return then(n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"in"}}))(func(r *stele.TopicReader) error {
				var loop sync.WaitGroup
				defer loop.Wait()
				defer r.Close()

				loop.Go(func() {
					for range r.Records(ctx) { // WaitCaughtUp returns its error
					}
				})
				return r.WaitCaughtUp(ctx)
			})
		}},
		{"TopicReader.Lag", "describe topic:in", func() error {
			// At the end there is nothing to read, so the reader asks for no further right.
			cfg := stele.TopicReaderConfig{Topics: []string{"in"}, Start: stele.FromEnd()}
			return then(n.NewTopicReader(ctx, cfg))(func(r *stele.TopicReader) error {
				defer r.Close()
				return errOf(r.Lag(ctx))
			})
		}},
		{"DeleteRecords", "delete topic:in", func() error { return n.DeleteRecords(ctx, in, 1) }},
		{"CompactTopic", "alter topic:table", func() error { return n.CompactTopic(ctx, "table") }},
		{"Attach", "read topic:dead, write topic:child, alter topic:child", func() error { return n.Attach(ctx, "dead", "child", stele.AttachConfig{}) }},
		{"ListAttachments", "describe topic:dead", func() error { return errOf(n.ListAttachments(ctx, "child")) }},
		{"SetDelay", "alter topic:child", func() error { return n.SetDelay(ctx, "dead", "child", time.Hour) }},
		{"Detach", "alter topic:child", func() error { return n.Detach(ctx, "dead", "child") }},
	}
}

func groupCalls(ctx context.Context, n *stele.Node) []call {
	group := stele.ConsumerConfig{Group: "g", Topics: []string{"in"}}
	transact := func(cfg stele.TransactorConfig) func() error {
		return func() error {
			return then(n.NewTransactor(ctx, cfg))(func(t *stele.Transactor) error {
				defer t.Close(ctx)
				tx := t.Begin()
				defer tx.Abort()
				if err := cmp.Or(tx.Produce(ctx, "in", record), tx.ProduceTo(ctx, "out", 0, record), tx.Commit(ctx)); err != nil {
					return err
				}
				return tx.Wait(ctx)
			})
		}
	}
	consuming := func(name string, f func(*stele.Consumer) error) func() error {
		return func() error {
			cfg := stele.ConsumerConfig{Group: name, Topics: []string{"in"}}
			return then(n.NewConsumer(ctx, cfg))(func(c *stele.Consumer) error { return cmp.Or(f(c), c.Close(ctx)) })
		}
	}
	return []call{
		{"Consumer.CommitRecords Consumer.Close", "read group:a, view topic:in", consuming("a", func(c *stele.Consumer) error {
			return then(c.Poll(ctx))(func(all []stele.ConsumerRecord) error { return c.CommitRecords(ctx, all...) })
		})},
		{"Consumer.Run", "read group:b, view topic:in", consuming("b", func(c *stele.Consumer) error {
			return once(ctx, func(ctx context.Context, stop func()) error {
				return c.Run(ctx, func(context.Context, stele.ConsumerRecord) error { stop(); return nil })
			})
		})},
		{"NewConsumer Consumer.Poll Consumer.Commit", "read group:g, view topic:in", func() error {
			return then(n.NewConsumer(ctx, group))(func(c *stele.Consumer) error {
				defer c.Close(ctx)
				return cmp.Or(errOf(c.Poll(ctx)), c.Commit(ctx))
			})
		}},
		{"DescribeGroup", "describe group:g, +describe topic:in", func() error { return errOf(n.DescribeGroup(ctx, "g")) }},
		{"ListGroups", "", func() error { return errOf(n.ListGroups(ctx)) }},
		{"ResetGroup", "alter group:g", func() error { return n.ResetGroup(ctx, "g", "in", stele.FromOffset(2)) }},
		{"SeekGroup", "alter group:g", func() error { return n.SeekGroup(ctx, "g", "in", stele.FromStart()) }},
		{"NewTransactor Transactor.Close Tx.Produce Tx.ProduceTo Tx.Commit Tx.Wait", "write topic:in, write topic:out", transact(stele.TransactorConfig{})},
		{"named transactor", "write producer:t, write topic:in, write topic:out", transact(stele.TransactorConfig{Name: "t"})},
		{"Transform Transactor.Run Tx.Consumed", "read group:g, view topic:in, write topic:out", func() error {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			err := n.Transform(ctx, group, func(ctx context.Context, tx *stele.Tx, _ stele.ConsumerRecord) error {
				return tx.Produce(ctx, "out", record)
			})
			if ctx.Err() != nil {
				return nil
			}
			return err
		}},
		{"DeleteGroupOffsets", "alter group:g", func() error { return n.DeleteGroupOffsets(ctx, "g", "in") }},
		{"group for deletion", "alter group:h", func() error { return n.ResetGroup(ctx, "h", "in", stele.FromStart()) }},
		{"DeleteGroup", "delete group:h", func() error { return n.DeleteGroup(ctx, "h") }},
	}
}

func queueCalls(ctx context.Context, n *stele.Node) []call {
	var q *stele.Queue
	var held []stele.QueueMessage
	const works, letters = "read queue:in/q", "read queue:in/q, write topic:dead"
	const redrives = "read topic:dead, write topic:in"
	letter := func(offset stele.Offset) func(queue.DeadLetter) bool {
		return func(l queue.DeadLetter) bool { return l.Offset == offset }
	}
	cfg := stele.QueueConfig{DeadLetter: "dead", Visibility: time.Hour}
	return []call{
		{"CreateQueue", "create queue:in/q, " + letters, func() error { return errOf(n.CreateQueue(ctx, "in", "q", cfg)) }},
		{"EnsureQueue that exists", "", func() error { return errOf(n.EnsureQueue(ctx, "in", "q", cfg)) }},
		{"EnsureQueue", "create queue:dead/q, delete topic:dead", func() error {
			return errOf(n.EnsureQueue(ctx, "dead", "q", stele.QueueConfig{DeleteFinished: true}))
		}},
		{"ListQueues", "describe topic:in", func() error { return errOf(n.ListQueues(ctx, "in")) }},
		{"OpenQueue", "describe topic:in", func() (err error) { q, err = n.OpenQueue(ctx, "in", "q"); return err }},
		{"Queue.Status", "describe queue:in/q", func() error { return errOf(q.Status(ctx)) }},
		{"Queue.Jobs", "view queue:in/q", func() error { return first(q.Jobs(ctx, queue.JobWaiting)) }},
		{"Queue.Receive", works, func() (err error) { held, err = q.Receive(ctx, 10); return err }},
		{"Queue.Extend", works, func() error { return q.Extend(ctx, time.Hour, held...) }},
		{"Queue.Ack", works, func() error { return q.Ack(ctx, held[0]) }},
		{"Queue.Nack", works, func() error { return q.Nack(ctx, time.Hour, held[1]) }},
		{"Queue.Reject", works, func() error { return q.Reject(ctx, held[2:7]...) }},
		{"Queue.Snooze", works, func() error { return q.Snooze(ctx, time.Hour, held[7]) }},
		{"Queue.AckReceipts", works, func() error { return q.AckReceipts(ctx, held[8].Receipt) }},
		{"Queue.NackReceipts", works, func() error { return q.NackReceipts(ctx, time.Hour, held[9].Receipt) }},
		{"Queue.ReceiveWithin", works, func() error { return errOf(q.ReceiveWithin(ctx, 1, time.Second)) }},
		{"Queue.Work", works, func() error {
			return once(ctx, func(ctx context.Context, stop func()) error {
				return q.Work(ctx, queue.WorkConfig{}, func(context.Context, stele.QueueMessage) error { stop(); return nil })
			})
		}},
		{"Queue.Run", works, func() error {
			return once(ctx, func(ctx context.Context, stop func()) error {
				return q.Run(ctx, func(context.Context, stele.QueueMessage) error { stop(); return nil })
			})
		}},
		{"Queue.DeadLetters", "view topic:dead", func() error { return awaitLetters(ctx, q, 5) }},
		{"Queue.WaitingLetters", "view topic:dead", func() error { return first(q.WaitingLetters(ctx, stele.FromStart())) }},
		{"Queue.CountLetters", "describe queue:in/q", func() error { return errOf(q.CountLetters(ctx)) }},
		{"Queue.RedriveLetter", redrives, func() error { return errOf(q.RedriveLetter(ctx, 0)) }},
		{"Queue.DiscardLetter", redrives, func() error { return q.DiscardLetter(ctx, 1) }},
		{"Queue.RedriveIf", redrives, func() error { return errOf(q.RedriveIf(ctx, letter(2))) }},
		{"Queue.DiscardIf", redrives, func() error { return errOf(q.DiscardIf(ctx, letter(3))) }},
		{"Queue.Redrive", redrives, func() error { return errOf(q.Redrive(ctx)) }},
		{"Queue.Cancel", "alter queue:in/q", func() error { return errOf(q.Cancel(ctx, 0, held[1].Offset)) }},
		{"Queue.RetryNow", "alter queue:in/q", func() error { return errOf(q.RetryNow(ctx, nil)) }},
		{"Queue.Pause", "alter queue:in/q", func() error { return q.Pause(ctx) }},
		{"Queue.Resume", "alter queue:in/q", func() error { return q.Resume(ctx) }},
		{"Queue.SetConfig", "alter queue:in/q, " + letters, func() error {
			return q.SetConfig(ctx, stele.QueueConfig{DeadLetter: "dead", TenantHeader: "tenant"})
		}},
		{"Queue.Tenants", "view queue:in/q", func() error { return errOf(q.Tenants(ctx)) }},
		{"Queue.Explain", "view queue:in/q", func() error { return errOf(q.Explain(ctx, 0, 0)) }},
		{"Queue.PauseTenant", "alter queue:in/q", func() error { return q.PauseTenant(ctx, "a") }},
		{"Queue.ResumeTenant", "alter queue:in/q", func() error { return q.ResumeTenant(ctx, "a") }},
		{"Queue.CancelTenant", "alter queue:in/q", func() error { return errOf(q.CancelTenant(ctx, "a")) }},
		{"Queue.Replay", "alter queue:in/q", func() error { return q.Replay(ctx, stele.FromStart()) }},
		{"DeleteQueue", "delete queue:in/q", func() error { return n.DeleteQueue(ctx, "in", "q") }},
	}
}

func storeCalls(ctx context.Context, n *stele.Node) []call {
	var store *kv.Store
	var revision kv.Revision
	var leases *lease.Set
	var held *lease.Lease
	var later *schedule.Scheduler
	machine := func(f func(*state.Replica[int]) error) func() error {
		return func() error {
			return then(state.Open(ctx, n, "s", nothing{}, state.Config{}))(func(r *state.Replica[int]) error { defer r.Close(ctx); return f(r) })
		}
	}
	readAndWrite := func(ctx context.Context, tx *kv.Tx) error {
		tx.Add(kv.Put("t", nil))
		return errOf(tx.Get(ctx, "k"))
	}
	lead := func(r *state.Replica[int]) error {
		return then(r.Lead(ctx, 1))(func(l *state.Leader[int]) error { return cmp.Or(errOf(l.Propose(ctx, nil)), l.Read(ctx, nil)) })
	}
	return []call{
		{"kv.Open", "create kv:s", func() (err error) { store, err = kv.Open(ctx, n, "s", kv.Config{}); return err }},
		{"kv.Put", "write kv:s", func() error { return errOf(store.Put(ctx, "k", nil)) }},
		{"kv.Get", "view kv:s", func() error { return errOf(store.Get(ctx, "k")) }},
		{"kv.List", "view kv:s", func() error { return errOf(store.List(ctx, "", kv.ListConfig{})) }},
		{"kv.Watch", "view kv:s", func() error { return first(store.Watch(ctx, "", 0)) }},
		{"kv.WatchKey", "view kv:s", func() error { return first(store.WatchKey(ctx, "k", 0)) }},
		{"kv.Follow", "view kv:s", func() error { return first(store.Follow(ctx, "")) }},
		{"kv.All", "view kv:s", func() error { return first(store.All(ctx, "")) }},
		{"kv.Revision", "view kv:s", func() error { return errOf(store.Revision(ctx)) }},
		{"kv.GetMany", "view kv:s", func() error { _, _, err := store.GetMany(ctx, "k"); return err }},
		{"kv.Create", "write kv:s", func() (err error) { revision, err = store.Create(ctx, "c", nil); return err }},
		{"kv.Update", "write kv:s", func() error {
			return then(store.Update(ctx, "c", nil, revision))(func(r kv.Revision) error { revision = r; return nil })
		}},
		{"kv.DeleteIf", "write kv:s", func() error { return store.DeleteIf(ctx, "c", revision) }},
		{"kv.Modify", "view kv:s, write kv:s", func() error {
			return errOf(store.Modify(ctx, "m", func(kv.Entry) (kv.Op, error) { return kv.Put("m", nil), nil }))
		}},
		{"kv.Commit", "write kv:s", func() error { return errOf(store.Commit(ctx, kv.Put("d", nil))) }},
		{"kv.Commit with records", "write kv:s, write topic:in, write topic:out", func() (err error) {
			timer := schedule.Item{ID: "i", Topic: "in", After: 24 * time.Hour}
			revision, err = store.Commit(ctx, kv.Put("e", nil), kv.Produce("out", record), kv.Schedule(timer))
			return err
		}},
		{"kv.Wait", "write kv:s", func() error { return store.Wait(ctx, revision, "out") }},
		{"kv.Scheduler", "view kv:s", func() error { return first(store.Scheduler().All(ctx)) }},
		{"kv.Commit that unschedules", "write kv:s", func() error { return errOf(store.Commit(ctx, kv.Unschedule("i"))) }},
		{"kv.Transact", "view kv:s, write kv:s", func() error { return errOf(store.Transact(ctx, readAndWrite)) }},
		{"kv.Worker", "view kv:s, write kv:s", func() error {
			return store.Worker(func(ctx context.Context, tx *kv.Tx, _ stele.QueueMessage) error { return readAndWrite(ctx, tx) })(ctx, topictest.Job(record))
		}},
		{"kv.Consumer", "view kv:s, write kv:s", func() error {
			return store.Consumer(func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error { return readAndWrite(ctx, tx) })(ctx, topictest.ConsumerRecord(record))
		}},
		{"kv.Once", "view kv:s, write kv:s", func() error { return store.Once(ctx, topictest.Job(record), "a", readAndWrite) }},
		{"kv.OnceEach", "view kv:s, write kv:s", func() error {
			records := []stele.ConsumerRecord{topictest.ConsumerRecord(record)}
			return store.OnceEach(ctx, records, "a", func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error { return readAndWrite(ctx, tx) })
		}},
		{"kv.Handled", "view kv:s", func() error { return errOf(store.Handled(ctx, topictest.Job(record), "a")) }},
		{"kv.Delete", "write kv:s", func() error { return store.Delete(ctx, "d") }},
		{"kv.DeletePrefix", "write kv:s", func() error { return errOf(store.DeletePrefix(ctx, "m")) }},
		{"lease.Open", "create lease:s", func() (err error) { leases, err = lease.Open(ctx, n, "s", lease.Config{}); return err }},
		{"lease.Acquire Lease.Release", "write lease:s", func() error {
			return then(leases.Acquire(ctx, "l", lease.Options{}))(func(l *lease.Lease) error { return l.Release(ctx) })
		}},
		{"lease.Run", "write lease:s", func() error {
			return leases.Run(ctx, "l", lease.Options{}, func(context.Context, lease.Token) error { return nil })
		}},
		{"lease.TryAcquire", "write lease:s", func() (err error) { held, err = leases.TryAcquire(ctx, "l", lease.Options{TTL: time.Hour}); return err }},
		{"lease.Holder", "view lease:s", func() error { return errOf(leases.Holder(ctx, "l")) }},
		{"lease.Watch", "view lease:s", func() error { return first(leases.Watch(ctx, "l")) }},
		{"lease.Break", "write lease:s", func() error {
			return errOf(leases.Break(ctx, "l", lease.BreakOptions{Token: held.Token(), Force: true}))
		}},
		{"lease.Advance", "write lease:s", func() error { return leases.Advance(ctx, 1<<40) }},
		{"lease.All", "view lease:s", func() error { return first(leases.All(ctx, "")) }},
		{"schedule.Open", "create schedule:s", func() (err error) { later, err = schedule.Open(ctx, n, "s", schedule.Config{}); return err }},
		{"schedule.Add", "write schedule:s, write topic:in, write topic:out", func() error {
			return later.Add(ctx, schedule.Item{ID: "i", Topic: "in", After: 24 * time.Hour}, schedule.Item{Topic: "out", After: 24 * time.Hour})
		}},
		{"schedule.AddIfAbsent", "write schedule:s, write topic:out", func() error {
			return errOf(later.AddIfAbsent(ctx, schedule.Item{ID: "j", Topic: "out", After: 24 * time.Hour}))
		}},
		{"schedule.All", "view schedule:s", func() error { return first(later.All(ctx)) }},
		{"schedule.Get", "view schedule:s", func() error { _, _, err := later.Get(ctx, "i"); return err }},
		{"schedule.Status", "view schedule:s", func() error { return errOf(later.Status(ctx)) }},
		{"schedule.Cancel", "write schedule:s", func() error { return errOf(later.Cancel(ctx, "i")) }},
		{"state.Open", "create state:s, +view state:s", machine(func(*state.Replica[int]) error { return nil })},
		{"state.Load", "write state:s, +view state:s", machine(func(r *state.Replica[int]) error { return r.Load(ctx, nothing{}.Snapshot) })},
		{"state.Lead Leader.Propose Leader.Read", "write state:s, +view state:s", machine(lead)},
		{"state.Propose", "write state:s, +view state:s", machine(func(r *state.Replica[int]) error { return errOf(r.Propose(ctx, []byte("c"))) })},
		{"state.Read", "view state:s", machine(func(r *state.Replica[int]) error { return r.Read(ctx, func() {}) })},
		{"state.Snapshot", "write state:s, +view state:s", machine(func(r *state.Replica[int]) error { return r.Snapshot(ctx) })},
	}
}

func finalCalls(ctx context.Context, n *stele.Node) []call {
	var archive bytes.Buffer
	return []call{
		{"backup.Write", "read cluster, view topic:in", func() error {
			archive.Reset()
			return errOf(backup.Write(ctx, n, &archive, backup.Config{Topics: []string{"in"}}))
		}},
		{"backup.Restore", "manage cluster", func() error {
			return errOf(backup.Restore(ctx, n, backup.RestoreConfig{Rename: map[string]string{"in": "copy"}}, bytes.NewReader(archive.Bytes())))
		}},
		{"AddPartitions", "alter topic:out", func() error { return errOf(n.AddPartitions(ctx, "out", 4)) }},
		{"SetReplicas", "alter topic:child", func() error { return errOf(n.SetReplicas(ctx, "child", 2)) }},
		{"soft deletion", "delete topic:dead", func() error { return n.DeleteTopic(ctx, "dead", stele.WithGrace(time.Hour)) }},
		{"UndeleteTopic", "delete topic:dead", func() error { return errOf(n.UndeleteTopic(ctx, "dead")) }},
		{"DeleteTopic", "delete topic:out", func() error { return n.DeleteTopic(ctx, "out") }},
		{"deleting a store", "delete kv:s", func() error { return n.DeleteTopic(ctx, "_stele.kv.s") }},
	}
}

// The other methods. Those in local need no right.
var (
	memberOnly = strings.Fields(`Accept AcceptTo Bootstrap FlushIngress Decommission PlanDecommission PlanStop Promote Forget MoveReplica
		TransferLeadership EndHold Quarantine ReadQuarantined ReclaimQuarantined RestoreQuarantined`)
	local = strings.Fields(`Abort Close Shutdown Addr Name AppliedCaughtUp Decommissions InSyncHandler ReadyHandler Internals Members
		Problems Readiness ReadinessChanges WaitToStop Status Topics
		Producer.Flush Producer.Close Reader.Offset Reader.AppendTime Reader.HighWatermark Reader.Close Reader.String
		TopicReader.AppendTime TopicReader.Cursor TopicReader.Close Consumer.Assignment Consumer.Pause Consumer.Resume
		Transactor.Begin Tx.Abort kv.Topic lease.Topic Lease.Token Lease.Context schedule.Topic
		state.ReadLocal state.Topic state.Done state.Err state.Close Service.Stop Service.Go Service.UntilStop`)
	// ofUsers are tried by TestTheManualsRightsSuffice.
	ofUsers = strings.Fields(`Service.Producer Service.Transact Service.Work Service.WorkWith Service.Consume Service.Repeat Service.RepeatWith`)
)

func TestEveryMethodIsTried(t *testing.T) {
	listed := slices.Concat(memberOnly, local, ofUsers)
	for _, c := range calls(t.Context(), nil) {
		listed = append(listed, strings.Fields(c.name)...)
	}
	for prefix, handle := range map[string]any{
		"": new(stele.Node), "Producer.": new(stele.Producer), "Reader.": new(stele.Reader), "TopicReader.": new(stele.TopicReader),
		"Consumer.": new(stele.Consumer), "Transactor.": new(stele.Transactor), "Tx.": new(stele.Tx), "Queue.": new(stele.Queue),
		"kv.": new(kv.Store), "lease.": new(lease.Set), "Lease.": new(lease.Lease), "schedule.": new(schedule.Scheduler),
		"state.": new(state.Replica[int]), "Leader.": new(state.Leader[int]), "Service.": new(service.Service),
	} {
		for method := range reflect.TypeOf(handle).Methods() {
			assert.True(t, slices.Contains(listed, prefix+method.Name), "add %s to calls, with what it needs", prefix+method.Name)
		}
	}
}

// contents describes all that the calls change.
func (c *cluster) contents() string {
	var b strings.Builder
	n := c.nodes[0]
	for _, t := range must(n.ListTopics(c.Ctx)) {
		fmt.Fprintln(&b, t.Name, t.State, t.Config)
		if t.State != stele.TopicActive {
			continue
		}
		fmt.Fprintln(&b, must(n.Offsets(c.Ctx, t.Name)), len(must(n.ListAttachments(c.Ctx, t.Name))))
		for _, name := range must(n.ListQueues(c.Ctx, t.Name)) {
			s := must(must(n.OpenQueue(c.Ctx, t.Name, name)).Status(c.Ctx))
			s.OldestAge = 0
			fmt.Fprintln(&b, name, s)
		}
	}
	for _, name := range must(n.ListGroups(c.Ctx)) {
		for _, p := range must(n.DescribeGroup(c.Ctx, name)).Partitions {
			p.Member = 0
			if p.Offset == stele.NoOffset { // a consumer that gets a record stores the same place as an offset
				p.Offset = p.Start
			}
			fmt.Fprintln(&b, name, p)
		}
	}
	return b.String()
}

func (c *cluster) denials() (sum uint64) {
	synctest.Wait()
	for _, n := range c.nodes {
		sum += n.Internals().Gate.Denied()[auth.Client]
	}
	return sum
}

// grant allows the user "worker" some accesses, and to describe everything unless describing is listed. If it
// goes without a read, it may view the same.
func (c *cluster) grant(listed []string, without string) {
	describes := slices.ContainsFunc(listed, func(s string) bool { return strings.HasPrefix(s, "describe") })
	c.authorize(func(_ context.Context, a auth.Access) bool {
		text := describe(a)
		if a.ViewOnly && "read"+strings.TrimPrefix(text, "view") == without {
			return true
		}
		return a.User == "worker" && a.Via == auth.Client && text != without &&
			(slices.Contains(listed, text) || slices.Contains(listed, "+"+text) || a.Operation == auth.Describe && !describes)
	})
}

// checkViewer makes a call as a user who may view everything. It succeeds unless it needs more, and changes nothing.
func (c *cluster) checkViewer(call call, needs []string) {
	c.rules("worker * view")
	before := c.contents()
	err := call.do()
	if slices.ContainsFunc(needs, func(need string) bool { return !onlyLooks.MatchString(need) }) {
		assert.ErrorAs(c, err, new(*stele.DeniedError), "%s by a viewer", call.name)
	} else {
		assert.NoError(c, err, "%s by a viewer", call.name)
	}
	assert.Equal(c, before, c.contents(), "%s by a viewer", call.name)
}

var onlyLooks = regexp.MustCompile(`^\+?(view|describe) `)

// Each call fails without any one of the accesses that it needs, and succeeds with just those. An
// access marked + is needed only after the call has changed something, or for a part of its result.
func TestCallsOfClients(t *testing.T) {
	longtest.SkipSlow(t)
	eachSetup(t, 1, func(c *cluster) {
		n := c.connect(c.config("worker"))
		for _, call := range calls(c.Ctx, n) {
			needs := strings.FieldsFunc(strings.ReplaceAll(call.needs, ", ", ","), func(r rune) bool { return r == ',' })
			c.checkViewer(call, needs)
			for _, missing := range needs {
				if missing[0] == '+' {
					continue
				}
				c.grant(needs, missing)
				time.Sleep(time.Second) // until the members have forgotten what was allowed
				synctest.Wait()         // for the tick of a held lease, which is due at the same instant
				before := c.contents()
				c.checkDenied(strings.Replace(missing, "view ", "read ", 1), call.do, call.name)
				assert.Equal(c, before, c.contents(), call.name)
			}
			c.grant(needs, "")
			denied := c.denials()
			assert.NoError(c, call.do(), call.name)
			if call.name != "EnsureTopic that exists" { // which tries to create it
				assert.Equal(c, denied, c.denials(), "%s ignores a denial", call.name)
			}
		}
		for _, name := range memberOnly {
			method := reflect.ValueOf(n).MethodByName(name)
			args := []reflect.Value{reflect.ValueOf(c.Ctx)}
			for i := 1; i < method.Type().NumIn() && !(method.Type().IsVariadic() && i == method.Type().NumIn()-1); i++ {
				args = append(args, reflect.Zero(method.Type().In(i)))
			}
			results := method.Call(args)
			require.ErrorAs(c, results[len(results)-1].Interface().(error), new(*stele.MemberOnlyError), name)
		}
		require.Equal(c, c.relayed, c.metric("stele_relay_bytes_total") > 0)
	})
}

// awaitLetters lists a queue's dead letters until there are n. Rejected jobs arrive there after Reject has returned.
func awaitLetters(ctx context.Context, q *stele.Queue, n int) error {
	for {
		listed := 0
		for _, err := range q.DeadLetters(ctx, stele.FromStart()) {
			if err != nil {
				return err
			}
			listed++
		}
		if listed >= n {
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// Authorize restricts neither a member nor a client with a member's credential.
func TestCallsOfMembers(t *testing.T) {
	eachSetup(t, longtest.Sizes(1, 4, 4), func(c *cluster) {
		c.rules("")
		n := c.nodes[1]
		if c.relayed {
			n = c.connect(c.config(""))
		}
		for _, call := range calls(c.Ctx, n) {
			require.NoError(c, call.do(), call.name)
		}
		require.Zero(c, c.metric("stele_access_denied_total"))
	})
}
