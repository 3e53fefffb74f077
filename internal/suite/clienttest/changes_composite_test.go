//go:build integration

package clienttest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/topic/typed"
)

// This file has the rows of the calls that are made of other changes.

// until runs a loop until the change is in effect. It returns the error of a loop that ends earlier.
func (w *trial) until(ctx context.Context, loop func(context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- loop(ctx) }()

	for !w.inEffect() {
		if len(ended) > 0 {
			return <-ended
		}
	}

	stop()
	<-ended
	return nil
}

func (w *trial) fillInput() {
	w.Create(w.key, w.topic)
	w.Write(w.key, 0, record("x"))
}

func (w *trial) input() stele.ConsumerConfig {
	return stele.ConsumerConfig{Group: w.key, Topics: []string{w.key}}
}

func (w *trial) forward(ctx context.Context, tx *stele.Tx, _ stele.ConsumerRecord) error {
	return tx.Produce(ctx, w.name, record("x"))
}

func (w *trial) addJob() {
	w.createQueue()
	w.write()
}

func succeed[T any](context.Context, T) error { return nil }

func loopChanges() []change {
	return []change{
		{
			name:  "Node.Transform",
			setup: (*trial).fillInput,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.until(ctx, func(ctx context.Context) error { return n.Transform(ctx, w.input(), w.forward) })
			},
			done: (*trial).written,
		},
		{
			name:  "Transactor.Run",
			setup: (*trial).fillInput,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				c := must(n.NewConsumer(ctx, w.input()))
				defer c.Close(ctx)
				t := must(n.NewTransactor(ctx, stele.TransactorConfig{Consumer: c}))
				defer t.Close(ctx)
				return w.until(ctx, func(ctx context.Context) error { return t.Run(ctx, w.forward) })
			},
			done: (*trial).written,
		},
		{
			name:  "Consumer.Run",
			setup: (*trial).write,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				c := w.join(n)
				defer c.Close(ctx)
				return w.until(ctx, func(ctx context.Context) error { return c.Run(ctx, succeed) })
			},
			done: func(w *trial) bool { return w.offset() == 1 },
		},
		{
			name:  "Queue.Run",
			setup: (*trial).addJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				q := w.queue(n)
				return w.until(ctx, func(ctx context.Context) error { return q.Run(ctx, succeed) })
			},
			done: (*trial).settled,
		},
		{
			name:  "Queue.Work",
			setup: (*trial).addJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				q := w.queue(n)
				return w.until(ctx, func(ctx context.Context) error { return q.Work(ctx, queue.WorkConfig{}, succeed) })
			},
			done: (*trial).settled,
		},
		{
			name:  "Queue.Receive",
			setup: (*trial).addJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				jobs, err := w.queue(n).Receive(ctx, 2)
				return one(len(jobs), err)
			},
			done: func(w *trial) bool { return w.status().Leased == 1 },
		},
		{
			name:  "Queue.ReceiveWithin",
			setup: (*trial).addJob,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				jobs, err := w.queue(n).ReceiveWithin(ctx, 2, time.Minute)
				return one(len(jobs), err)
			},
			done: func(w *trial) bool { return w.status().Leased == 1 },
		},
		{
			name: "Set.Run",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.leases(n).Run(ctx, w.key, longLease, func(context.Context, lease.Token) error {
					w.write()
					return nil
				})
			},
			done: func(w *trial) bool { return w.written() && !w.leased() },
		},
	}
}

func textOf(s string) ([]byte, error) { return []byte(s), nil }

func fromText(b []byte, s *string) error {
	*s = string(b)
	return nil
}

func (w *trial) typedTopic() typed.Topic[string] {
	return typed.Topic[string]{Name: w.name, Marshal: textOf, Unmarshal: fromText}
}

func (w *trial) typedKeys(n *stele.Node) typed.Store[string] {
	return typed.Store[string]{KV: w.keys(n), Marshal: textOf, Unmarshal: fromText}
}

func typedChanges() []change {
	return []change{
		{
			name: "typed.Topic.Produce",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.typedTopic().Produce(ctx, w.producer(n), "x"))
			},
			done: (*trial).written,
		},
		{
			name:  "typed.Topic.ProduceOnce",
			topic: stele.TopicConfig{DeduplicationWindow: time.Hour},
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				_, _, err := w.typedTopic().ProduceOnce(ctx, w.producer(n), "id", "x")
				return err
			},
			done: (*trial).written,
		},
		{
			name: "typed.Store.Put",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.typedKeys(n).Put(ctx, w.key, "x"))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name:  "typed.Store.Update",
			setup: (*trial).putOld,
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(w.typedKeys(n).Update(ctx, w.key, "x", w.rev))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
		{
			name: "typed.Store.Modify",
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				s := w.typedKeys(n)
				return errOf(s.Modify(ctx, w.key, func(e typed.Entry[string]) (kv.Op, error) { return s.Op(w.key, e.Value+"x") }))
			},
			done: func(w *trial) bool { return w.value() == "x" },
			undo: (*trial).putOld,
		},
	}
}

// storeTopic returns the topic of the store that is named after the trial, or "".
func (w *trial) storeTopic() string {
	for _, t := range must(w.Current().ListTopics(w.Ctx)) {
		if strings.HasSuffix(t.Name, "."+w.key) {
			return t.Name
		}
	}
	return ""
}

// opening returns the row of a function that creates a store when it is first opened.
func opening[S, C any](name string, open func(context.Context, *stele.Node, string, C) (S, error)) change {
	return change{
		name: name,
		do: func(w *trial, ctx context.Context, n *stele.Node) error {
			var defaults C
			return errOf(open(ctx, n, w.key, defaults))
		},
		done: func(w *trial) bool { return w.storeTopic() != "" },
	}
}

// A note is a state machine whose state comes only from snapshots.
type note struct{ bytes.Buffer }

func (*note) Apply(state.Entry) (int, error)   { return 0, nil }
func (m *note) Snapshot() (io.WriterTo, error) { return strings.NewReader(m.String()), nil }

func (m *note) Restore(r io.Reader) error {
	m.Reset()
	return errOf(m.ReadFrom(r))
}

// withNote opens the note that is named after the trial for one call of f.
func (w *trial) withNote(n *stele.Node, f func(*state.Replica[int], *note) error) error {
	m := new(note)
	r, err := state.Open(w.Ctx, n, w.key, m, state.Config{})
	if err != nil {
		return err
	}
	defer r.Close(w.Ctx)
	return f(r, m)
}

func (w *trial) loadNote(ctx context.Context, n *stele.Node) error {
	return w.withNote(n, func(r *state.Replica[int], _ *note) error {
		return r.Load(ctx, func() (io.WriterTo, error) { return strings.NewReader("x"), nil })
	})
}

func (w *trial) noted() (loaded bool) {
	w.NoError(w.withNote(w.Current(), func(r *state.Replica[int], m *note) error {
		return r.Read(w.Ctx, func() { loaded = m.String() == "x" })
	}))
	return loaded
}

func setupChanges() []change {
	return []change{
		opening("kv.Open", kv.Open),
		opening("lease.Open", lease.Open),
		opening("schedule.Open", schedule.Open),
		{
			name: "Node.EnsureTopic changed",
			setup: func(w *trial) {
				must(w.Current().EnsureTopic(w.Ctx, w.name, stele.TopicConfig{DeduplicationWindow: time.Minute}))
			},
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.EnsureTopic(ctx, w.name, stele.TopicConfig{DeduplicationWindow: time.Hour}))
			},
			done: func(w *trial) bool {
				time.Sleep(2 * time.Second) // after a fault, a declaration is applied in the background
				return w.describe().Config.DeduplicationWindow == time.Hour
			},
			undo:   func(w *trial) { must(w.Current().SetDeduplicationWindow(w.Ctx, w.name, 2*time.Minute)) },
			traits: sample | membersOnly,
		},
		{
			name:  "Node.EnsureQueue changed",
			setup: func(w *trial) { must(w.Current().EnsureQueue(w.Ctx, w.name, w.name, stele.QueueConfig{})) },
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return errOf(n.EnsureQueue(ctx, w.name, w.name, stele.QueueConfig{Visibility: time.Hour}))
			},
			done: func(w *trial) bool {
				time.Sleep(4 * time.Second) // an attempt in the background begins after 1 s, and may take 3 s
				return w.status().Config.Visibility == time.Hour
			},
			undo:   func(w *trial) { w.NoError(w.queue(w.Current()).SetConfig(w.Ctx, stele.QueueConfig{})) },
			traits: membersOnly,
		},
		{
			name: "Replica.Load",
			do:   (*trial).loadNote,
			done: (*trial).noted,
		},
		{
			name:  "Replica.Snapshot",
			setup: func(w *trial) { w.NoError(w.loadNote(w.Ctx, w.Current())) },
			do: func(w *trial, ctx context.Context, n *stele.Node) error {
				return w.withNote(n, func(r *state.Replica[int], _ *note) error {
					return errors.Join(errOf(r.Propose(ctx, []byte("y"))), r.Snapshot(ctx))
				})
			},
			done: (*trial).noted,
		},
		{
			name:  "Set.Advance",
			setup: func(w *trial) { w.token += 1 << 40 },
			do:    func(w *trial, ctx context.Context, n *stele.Node) error { return w.leases(n).Advance(ctx, w.token) },
			done: func(w *trial) bool {
				held := must(w.leases(w.Current()).Acquire(w.Ctx, w.key, longLease))
				w.NoError(held.Release(w.Ctx))
				return held.Token() > w.token
			},
		},
	}
}

func (w *trial) backUp(ctx context.Context, n *stele.Node) error {
	w.file.Reset()
	return errOf(backup.Write(ctx, n, &w.file, backup.Config{Topics: []string{w.name}}))
}

// asCopy restores the trial's topic under the name of its key.
func (w *trial) asCopy() backup.RestoreConfig {
	return backup.RestoreConfig{Topics: []string{w.name}, Rename: map[string]string{w.name: w.key}}
}

func (w *trial) restoreFile(ctx context.Context, n *stele.Node) error {
	return errOf(backup.Restore(ctx, n, w.asCopy(), bytes.NewReader(w.file.Bytes())))
}

func (w *trial) restorePoint(ctx context.Context, n *stele.Node) error {
	return errOf(archive.Restore(ctx, n, &w.bucket, must(archive.Find(ctx, &w.bucket, archive.Query{})), w.asCopy()))
}

func (w *trial) copied() bool {
	for _, t := range must(w.Current().ListTopics(w.Ctx)) {
		if t.Name == w.key {
			return w.Text(w.key) == "x"
		}
	}
	return false
}

func (w *trial) deleteCopy() { w.NoError(w.Current().DeleteTopic(w.Ctx, w.key)) }

// restorable reports whether restore brings back the trial's record.
func (w *trial) restorable(restore func(context.Context, *stele.Node) error) bool {
	w.NoError(restore(w.Ctx, w.Current()))
	defer w.deleteCopy()
	return w.copied()
}

// syncArchive writes a point from n, and leaves archiving on without a writer.
func (w *trial) syncArchive(ctx context.Context, n *stele.Node) error {
	defer must(archive.Start(ctx, n, &w.bucket, archive.Config{})).Close()
	return archive.Sync(ctx, n)
}

func (w *trial) enableArchive() { w.NoError(w.syncArchive(w.Ctx, w.Current())) }

func backupChanges() []change {
	return []change{
		{
			name:  "backup.Write",
			setup: (*trial).write,
			do:    (*trial).backUp,
			done:  func(w *trial) bool { return w.restorable(w.restoreFile) },
		},
		{
			name: "backup.Restore",
			setup: func(w *trial) {
				w.write()
				w.NoError(w.backUp(w.Ctx, w.Current()))
			},
			do:     (*trial).restoreFile,
			done:   (*trial).copied,
			undo:   (*trial).deleteCopy,
			traits: unprovable,
		},
		{
			name:   "archive.Sync",
			setup:  (*trial).write,
			do:     (*trial).syncArchive,
			done:   func(w *trial) bool { return w.restorable(w.restorePoint) },
			traits: membersOnly,
		},
		{
			name: "archive.Restore",
			setup: func(w *trial) {
				w.write()
				w.enableArchive()
			},
			do:     (*trial).restorePoint,
			done:   (*trial).copied,
			undo:   (*trial).deleteCopy,
			traits: unprovable,
		},
		{
			name:   "archive.Disable",
			setup:  (*trial).enableArchive,
			do:     func(_ *trial, ctx context.Context, n *stele.Node) error { return archive.Disable(ctx, n) },
			done:   func(w *trial) bool { return errors.Is(errOf(archive.Describe(w.Ctx, w.Current())), archive.ErrOff) },
			undo:   (*trial).enableArchive,
			traits: membersOnly | revised | unprovable,
		},
	}
}
