package auth_test

import (
	"bytes"
	"context"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/state"
)

// A world is a cluster with the topics of the manual's table of rights, and a client of the user "worker".
type world struct {
	*cluster
	n *stele.Node // the client

	mu      sync.Mutex
	refused map[string]bool // by Authorize, which includes the first question about a view
	earlier uint64          // the denials of members that have crashed
}

func newWorld(t *testing.T, nodes int, text string) *world {
	w := &world{cluster: start(t, setup{}, nodes), refused: map[string]bool{}}
	for _, name := range []string{"orders", "emails", "failed"} {
		w.Create(name, stele.TopicConfig{Replicas: uint32(nodes), DeduplicationWindow: time.Hour})
	}
	rules := must(auth.ParseRules(text))
	w.authorize(func(ctx context.Context, a auth.Access) bool {
		allowed := rules.Authorize(ctx, a)
		w.mu.Lock()
		defer w.mu.Unlock()
		if !allowed {
			w.refused[describe(a)] = true
		}
		return allowed
	})
	w.n = w.connect(w.config("worker"))
	return w
}

// denied returns what Authorize has refused, if any request was denied.
func (w *world) denied() []string {
	if w.earlier+w.denials() == 0 {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Sorted(maps.Keys(w.refused))
}

// repeatedly calls step before and after a crash of every member, and lets periodic work take its turn.
func (w *world) repeatedly(step func()) {
	step()
	for i := range w.nodes {
		w.earlier += w.nodes[i].Internals().Gate.Denied()[auth.Client]
		w.nodes[i].Abort()
		w.configs[i].Metrics = nil
		w.open(i)
		require.NoError(w, w.nodes[i].WaitInSync(w.Ctx))
	}
	step()
	virtual.Sleep(70 * time.Second)
	step()
}

// await ends the life of the user unless something happens within two minutes.
func await(what string, holds func() bool) {
	virtual.Until(2*time.Minute, time.Second, holds)
	expect(holds(), what)
}

// grows calls cause, and awaits a new record in a topic.
func (w *world) grows(topic string, cause func()) {
	before := len(w.Read(topic))
	cause()
	await("a record in "+topic, func() bool { return len(w.Read(topic)) > before })
}

func (w *world) serve(register func(*service.Service)) *service.Service {
	s := get(service.Start(w.Ctx, w.n, service.Config{}, func(_ context.Context, s *service.Service) error {
		register(s)
		return nil
	}))
	w.Cleanup(func() { _ = s.Stop(context.Background()) }) // without its rights, it may fail to commit
	return s
}

// sender creates the queue of that name, and returns a function that adds a dead letter to it.
func (w *world) sender() (addLetter func()) {
	w.OK(w.nodes[0].CreateQueue(w.Ctx, "emails", "sender", stele.QueueConfig{DeadLetter: "failed", DeleteFinished: true}))
	return func() {
		w.grows("failed", func() {
			w.Write("emails", 0, record)
			q := must(w.nodes[0].OpenQueue(w.Ctx, "emails", "sender"))
			require.NoError(w, q.Reject(w.Ctx, must(q.Receive(w.Ctx, 1))...))
		})
	}
}

var billing = stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}

// users holds the whole life of each kind of user in the manual.
var users = map[string]func(*world){
	"Watches the cluster's offsets, queues and groups": func(w *world) {
		w.sender()
		require.NoError(w, w.nodes[0].ResetGroup(w.Ctx, "billing", "orders", stele.FromStart()))
		w.repeatedly(func() {
			get(w.n.Offsets(w.Ctx, "orders"))
			get(get(w.n.OpenQueue(w.Ctx, "emails", "sender")).Status(w.Ctx))
			get(w.n.DescribeGroup(w.Ctx, "billing"))
			get(w.n.Problems(w.Ctx))
		})
	},
	"Produces to orders, including with ProduceOnce or in transactions": func(w *world) {
		s := w.serve(func(*service.Service) {})
		w.repeatedly(func() {
			p := get(s.Producer())
			get(p.Produce(w.Ctx, "orders", record))
			_, _, err := p.ProduceOnce(w.Ctx, "orders", time.Now().String(), record)
			try(err)
			w.grows("orders", func() {
				try(s.Transact(w.Ctx, func(ctx context.Context, tx *stele.Tx) error { return tx.Produce(ctx, "orders", record) }))
			})
		})
	},
	"Produces under the name importer": func(w *world) {
		p := get(w.n.NewProducer(stele.ProducerConfig{Name: "importer"}))
		w.repeatedly(func() { get(p.Produce(w.Ctx, "orders", record)) })
	},
	"Reads orders, and lists the jobs of its queues": func(w *world) {
		w.OK(w.nodes[0].CreateQueue(w.Ctx, "orders", "q", stele.QueueConfig{}))
		r := get(w.n.NewTopicReader(w.Ctx, stele.TopicReaderConfig{Topics: []string{"orders"}}))
		defer r.Close()
		w.repeatedly(func() {
			w.Write("orders", 0, record)
			try(first(r.Records(w.Ctx)))
			try(first(get(w.n.OpenQueue(w.Ctx, "orders", "q")).Jobs(w.Ctx, queue.JobWaiting)))
		})
	},
	"Consumes orders as the group billing, with the dead-letter topic failed": func(w *world) {
		cfg := billing
		cfg.DeadLetter, cfg.MaxAttempts = "failed", 2
		w.serve(func(s *service.Service) {
			s.Consume(cfg, func(context.Context, stele.ConsumerRecord) error { return io.EOF })
		})
		w.repeatedly(func() { w.grows("failed", func() { w.Write("orders", 0, record) }) })
	},
	"Transforms orders into emails as that group": func(w *world) {
		w.serve(func(s *service.Service) {
			s.Go("transform", func(ctx context.Context) error {
				return s.Node.Transform(ctx, billing, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
					return tx.Produce(ctx, "emails", r.Record)
				})
			})
		})
		w.repeatedly(func() { w.grows("emails", func() { w.Write("orders", 0, record) }) })
	},
	"Works on the queue sender of emails": func(w *world) {
		w.sender()
		var done atomic.Int64
		w.serve(func(s *service.Service) {
			s.Work("emails", "sender", 2, func(_ context.Context, m stele.QueueMessage) error {
				switch {
				case string(m.Value) == "bad":
					return queue.Permanent(io.EOF)
				case m.Attempt == 1:
					return queue.RetryAfter(time.Second, io.EOF)
				}
				time.Sleep(20 * time.Second) // its lease must be extended
				done.Add(1)
				return nil
			})
		})
		w.repeatedly(func() {
			before := done.Load()
			w.grows("failed", func() { w.Write("emails", 0, record, stele.Record{Value: []byte("bad")}) })
			await("a finished job", func() bool { return done.Load() > before })
		})
		w.OK(must(w.nodes[0].OpenQueue(w.Ctx, "emails", "sender")).DiscardIf(w.Ctx, anyLetter))
	},
	"Lists that queue's dead letters": func(w *world) {
		w.sender()()
		q := get(w.n.OpenQueue(w.Ctx, "emails", "sender"))
		w.repeatedly(func() {
			try(first(q.WaitingLetters(w.Ctx, stele.FromStart())))
			expect(get(q.CountLetters(w.Ctx)) == 1, "one letter")
		})
		w.OK(must(w.nodes[0].OpenQueue(w.Ctx, "emails", "sender")).DiscardIf(w.Ctx, anyLetter))
	},
	"Redrives or discards them": func(w *world) {
		addLetter := w.sender()
		q := get(w.n.OpenQueue(w.Ctx, "emails", "sender"))
		w.repeatedly(func() {
			addLetter()
			expect(get(q.Redrive(w.Ctx)) == 1, "a redriven letter")
			addLetter()
			expect(get(q.DiscardIf(w.Ctx, anyLetter)) == 1, "a discarded letter")
		})
	},
	"Declares the topic sms and its queue, with dead letters and DeleteFinished": func(w *world) {
		w.repeatedly(func() {
			get(w.n.EnsureTopic(w.Ctx, "sms", stele.TopicConfig{}))
			get(w.n.EnsureQueue(w.Ctx, "sms", "sender", stele.QueueConfig{DeadLetter: "failed", DeleteFinished: true}))
		})
	},
	"Changes a topic's settings or partitions": func(w *world) {
		size := uint32(1)
		w.repeatedly(func() {
			size++
			get(w.n.SetRetention(w.Ctx, "orders", stele.Retention{Age: time.Duration(size) * time.Hour}))
			get(w.n.AddPartitions(w.Ctx, "orders", size))
		})
	},
	"Changes a group's offsets": func(w *world) {
		w.Write("orders", 0, record)
		w.repeatedly(func() {
			try(w.n.ResetGroup(w.Ctx, "billing", "orders", stele.FromEnd()))
			try(w.n.SeekGroup(w.Ctx, "billing", "orders", stele.FromTime(time.Now().Add(-time.Hour))))
		})
	},
	"Pauses or replays a queue, or cancels or retries its jobs": func(w *world) {
		w.sender()
		q, next := get(w.n.OpenQueue(w.Ctx, "emails", "sender")), stele.Offset(0)
		w.repeatedly(func() {
			w.Write("emails", 0, record)
			try(q.Pause(w.Ctx))
			expect(get(q.Cancel(w.Ctx, 0, next)), "a canceled job")
			try(q.Replay(w.Ctx, stele.FromEnd()))
			try(q.Resume(w.Ctx))
			next++
		})
	},
	"Deletes or undeletes a topic, its records or its queues": func(w *world) {
		next := stele.Offset(0)
		w.repeatedly(func() {
			w.sender()
			w.Write("emails", 0, record)
			next++
			try(w.n.DeleteQueue(w.Ctx, "emails", "sender"))
			try(w.n.DeleteRecords(w.Ctx, stele.TopicPartition{Topic: "emails"}, next))
			try(w.n.DeleteTopic(w.Ctx, "emails", stele.WithGrace(time.Hour)))
			get(w.n.UndeleteTopic(w.Ctx, "emails"))
		})
		try(w.n.DeleteTopic(w.Ctx, "emails"))
	},
	"Attaches emails to orders, and detaches it": func(w *world) {
		try(w.n.Attach(w.Ctx, "orders", "emails", stele.AttachConfig{}))
		w.repeatedly(func() { w.grows("emails", func() { w.Write("orders", 0, record) }) })
		try(w.n.Detach(w.Ctx, "orders", "emails"))
	},
	"Reads and watches the keys of config": func(w *world) {
		w.OK(kv.Open(w.Ctx, w.nodes[0], "config", kv.Config{}))
		store := get(kv.Open(w.Ctx, w.n, "config", kv.Config{}))
		w.repeatedly(func() {
			before := get(store.Revision(w.Ctx))
			w.OK(must(kv.Open(w.Ctx, w.nodes[0], "config", kv.Config{})).Put(w.Ctx, "k", nil))
			try(first(store.Watch(w.Ctx, "", before)))
			get(store.Get(w.Ctx, "k"))
		})
	},
	"Reads and changes them": func(w *world) {
		w.OK(kv.Open(w.Ctx, w.nodes[0], "config", kv.Config{}))
		store := get(kv.Open(w.Ctx, w.n, "config", kv.Config{}))
		w.repeatedly(func() {
			get(store.Modify(w.Ctx, "k", func(e kv.Entry) (kv.Op, error) { return kv.Put("k", append(e.Value, 'x')), nil }))
		})
	},
	"Awaits and holds leases in locks": func(w *world) {
		w.OK(lease.Open(w.Ctx, w.nodes[0], "locks", lease.Config{}))
		set := get(lease.Open(w.Ctx, w.n, "locks", lease.Config{}))
		w.repeatedly(func() {
			other := must(must(lease.Open(w.Ctx, w.nodes[0], "locks", lease.Config{})).Acquire(w.Ctx, "l", lease.Options{}))
			defer time.AfterFunc(5*time.Second, func() { _ = other.Release(w.Ctx) }).Stop() // or else it expires
			l := get(set.Acquire(w.Ctx, "l", lease.Options{TTL: 5 * time.Second}))
			virtual.Sleep(20 * time.Second)
			try(l.Context().Err())
			try(l.Release(w.Ctx))
		})
	},
	"Schedules records for emails in later, and cancels them": func(w *world) {
		w.OK(schedule.Open(w.Ctx, w.nodes[0], "later", schedule.Config{}))
		later := get(schedule.Open(w.Ctx, w.n, "later", schedule.Config{}))
		w.repeatedly(func() {
			w.grows("emails", func() { try(later.Add(w.Ctx, schedule.Item{ID: "i", Topic: "emails", Repeat: "@every 5s"})) })
			expect(get(later.Cancel(w.Ctx, "i")), "a canceled item")
		})
	},
	"Commits keys of config with records and timers for emails, and waits for the records": func(w *world) {
		w.OK(kv.Open(w.Ctx, w.nodes[0], "config", kv.Config{}))
		store := get(kv.Open(w.Ctx, w.n, "config", kv.Config{}))
		timer := kv.Schedule(schedule.Item{ID: "i", Topic: "emails", After: time.Hour})
		w.repeatedly(func() {
			w.grows("emails", func() {
				try(store.Wait(w.Ctx, get(store.Commit(w.Ctx, kv.Put("k", nil), kv.Produce("emails", record), timer))))
			})
			get(store.Commit(w.Ctx, kv.Unschedule("i")))
		})
	},
	"Follows the state machine ledger": func(w *world) {
		r := w.openLedger()
		w.repeatedly(func() {
			w.snapshotLedger()
			try(r.Read(w.Ctx, func() {}))
		})
	},
	"Proposes to it": func(w *world) {
		r := w.openLedger()
		start := func() stele.Offset { return must(w.nodes[0].Offsets(w.Ctx, r.Topic()))[0].Start }
		w.repeatedly(func() {
			before := start()
			for range 4 {
				get(r.Propose(w.Ctx, make([]byte, 2*ledger.SnapshotBytes)))
				virtual.Sleep(10 * time.Second)
			}
			await("a trimmed log", func() bool { return start() > before })
		})
	},
	"Runs the recurring job billing:report with s.Repeat": func(w *world) {
		w.recurs(func(s *service.Service, run handler) { s.Repeat("billing:report", "@every 20s", run) })
	},
	"Runs it with all options of s.RepeatWith": func(w *world) {
		cfg := service.RepeatConfig{Timeout: time.Minute, NoOverlap: true, LatestOnly: true}
		w.recurs(func(s *service.Service, run handler) { s.RepeatWith("billing:report", "@every 20s", cfg, run) })
	},
	"Pushes to orders with a mirror, under its own name only": func(w *world) { w.pushes("worker") },
	"Pushes to it under any name":                             func(w *world) { w.pushes("shop") },
	"Backs up": func(w *world) {
		w.fill()
		var since backup.Summary
		w.repeatedly(func() {
			w.Write("orders", 0, record)
			since = get(backup.Write(w.Ctx, w.n, io.Discard, backup.Config{Since: since.Cursor}))
		})
	},
	"Restores, which can write anywhere": func(w *world) {
		w.fill()
		var file bytes.Buffer
		w.OK(backup.Write(w.Ctx, w.nodes[0], &file, backup.Config{}))
		for _, t := range must(w.nodes[0].ListTopics(w.Ctx)) {
			require.NoError(w, w.nodes[0].DeleteTopic(w.Ctx, t.Name), t.Name)
		}
		get(backup.Restore(w.Ctx, w.n, backup.RestoreConfig{}, &file))
	},
}

type handler = func(context.Context, time.Time) error

// recurs awaits the runs of a recurring job, of which the first fails.
func (w *world) recurs(register func(*service.Service, handler)) {
	var runs atomic.Int64
	w.serve(func(s *service.Service) {
		register(s, func(context.Context, time.Time) error {
			if runs.Add(1) == 1 {
				return io.EOF
			}
			return nil
		})
	})
	w.repeatedly(func() {
		before := runs.Load()
		await("two runs", func() bool { return runs.Load() >= before+2 })
	})
}

var ledger = state.Config{SnapshotBytes: 1 << 10}

// slow is a machine that restores so slowly that it must hold the log meanwhile.
type slow struct{ nothing }

func (slow) Restore(io.Reader) error { time.Sleep(3 * time.Second); return nil }

// snapshotLedger has a member propose, take a snapshot and trim the log.
func (w *world) snapshotLedger() {
	r := must(state.Open(w.Ctx, w.nodes[0], "ledger", nothing{}, ledger))
	for range 2 {
		w.OK(r.Propose(w.Ctx, []byte("c")))
		require.NoError(w, r.Snapshot(w.Ctx))
	}
	require.NoError(w, r.Close(w.Ctx))
}

func (w *world) openLedger() *state.Replica[int] {
	w.snapshotLedger()
	r := get(state.Open(w.Ctx, w.n, "ledger", slow{}, ledger))
	w.Cleanup(func() { require.NoError(w, r.Close(context.Background())) })
	return r
}

func anyLetter(queue.DeadLetter) bool { return true }

// fill gives the cluster a group, a child, a store, and a queue with a discarded letter and a postponed job.
func (w *world) fill() {
	w.sender()()
	q := must(w.nodes[0].OpenQueue(w.Ctx, "emails", "sender"))
	w.OK(q.DiscardIf(w.Ctx, anyLetter))
	w.Write("emails", 0, record, record)
	require.NoError(w, q.Nack(w.Ctx, 24*time.Hour, must(q.Receive(w.Ctx, 1))...))
	require.NoError(w, q.Ack(w.Ctx, must(q.Receive(w.Ctx, 1))...))
	w.Write("orders", 0, record)
	require.NoError(w, w.nodes[0].ResetGroup(w.Ctx, "billing", "orders", stele.FromEnd()))
	w.Create("copy", stele.TopicConfig{})
	require.NoError(w, w.nodes[0].Attach(w.Ctx, "orders", "copy", stele.AttachConfig{}))
	w.OK(must(kv.Open(w.Ctx, w.nodes[0], "config", kv.Config{})).Put(w.Ctx, "k", nil))
	virtual.Sleep(10 * time.Second)
}
