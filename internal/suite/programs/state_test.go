//go:build integration

package programs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/state"
)

// The topics of the state machine and the stores, whose names are all "app".
const (
	stateTopic    = "_stele.state.app"
	kvTopic       = "_stele.kv.app"
	leaseTopic    = "_stele.lease.app"
	scheduleTopic = "_stele.schedule.app"
)

// machineConfig describes those topics. Opening the machine creates them.
var machineConfig = stele.TopicConfig{Partitions: 2}

// An access is an operation on a register, with its result. Each value is written once.
type access struct {
	key   string
	reads bool // it saw old
	old   string
	// A write takes effect if the register has old, or regardless unless it is conditional.
	writes, conditional bool
	value               string
	failed, unknown     bool
}

var registerModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(before, input, _ any) (bool, any) {
		switch a := input.(access); {
		case a.conditional && before != a.old:
			return a.failed || a.unknown, before
		case a.failed, a.reads && !a.unknown && before != a.old:
			return false, before
		case a.writes:
			return true, a.value
		}
		return true, before
	},
}

// registers is the history of a workload on a few registers.
type registers struct {
	*trial
	history map[string][]porcupine.Operation
}

func (r *registers) consume(*client) {}

func drawKey(c *client) string { return fmt.Sprint("key-", c.rng.IntN(3)) }

// newValue is long enough for the log to need snapshots.
func newValue(c *client) string { return c.unique() + strings.Repeat(".", 100) }

// perform runs and records an access, which call completes. It reports whether it happened.
func (r *registers) perform(c *client, a *access, call func(context.Context) error) bool {
	op := porcupine.Operation{Call: int64(r.now())}
	effect := c.effectOf(c.call(call))
	op.Return = int64(r.now())
	if a.unknown = effect == possible; a.unknown {
		op.Return, a.failed = int64(never), false
	}
	op.Input = *a
	if effect == happened || a.unknown && a.writes {
		r.record(func() { r.history[a.key] = append(r.history[a.key], op) })
	}
	if effect == happened {
		r.completed.Add(1)
	}
	return effect == happened
}

// checkWith reads each register a last time, and checks that its history is linearizable.
func (r *registers) checkWith(read func(key string) (string, error)) error {
	for key, ops := range r.history { // the writers have stopped
		call := r.now()
		last, err := read(key)
		if err != nil {
			return err
		}
		ops = append(ops, porcupine.Operation{Call: int64(call), Return: int64(r.now()), Input: access{key: key, reads: true, old: last}})
		if !porcupine.CheckOperations(registerModel, ops) {
			r.p.c.T.Fatalf("seed %d: %s is not linearizable: %+v", r.p.seed, key, ops)
		}
	}
	return nil
}

// A swapper is a state machine. The command "key=value" sets a register and returns its
// old value, so a command that is applied twice returns its own.
type swapper map[string]string

func (s swapper) Apply(e state.Entry) (old string, _ error) {
	key, value, _ := strings.Cut(string(e.Command), "=")
	old, s[key] = s[key], value
	return old, nil
}

func (s swapper) Snapshot() (io.WriterTo, error) {
	data, err := json.Marshal(s)
	return bytes.NewReader(data), err
}

func (s swapper) Restore(r io.Reader) error {
	clear(s)
	return json.NewDecoder(r).Decode(&s)
}

// A swapperCopy is a swapper on one node.
type swapperCopy struct {
	*state.Replica[string]
	registers swapper
}

func openSwapper(ctx context.Context, n *stele.Node) (s swapperCopy, err error) {
	s.registers = swapper{}
	s.Replica, err = state.Open(ctx, n, "app", s.registers, state.Config{SnapshotBytes: 1 << 10})
	return s, err
}

func (s swapperCopy) get(ctx context.Context, key string) (value string, err error) {
	err = s.Read(ctx, func() { value = s.registers[key] })
	return value, err
}

func (s swapperCopy) close() { _ = s.Close(context.Background()) } // a swapper does not block

// stateWorkload uses a state machine that takes a snapshot every few commands.
type stateWorkload struct{ registers }

func newStateWorkload(r *trial) workload {
	return &stateWorkload{registers{r, map[string][]porcupine.Operation{}}}
}

func (w *stateWorkload) topics() []workloadTopic { return []workloadTopic{{stateTopic, machineConfig}} }

func (w *stateWorkload) prepare(ctx context.Context, n *stele.Node) error {
	s, err := openSwapper(ctx, n)
	if err == nil {
		s.close()
	}
	return err
}

// open repeats a call until it succeeds, and reports false if the client ends first.
func (c *client) open(f func(context.Context) error) bool {
	for c.call(f) != nil {
		if !c.sleep(2 * time.Second) {
			return false
		}
	}
	return true
}

func (w *stateWorkload) write(c *client) {
	var s swapperCopy
	if !c.open(func(ctx context.Context) (err error) { s, err = openSwapper(ctx, c.node); return err }) {
		return
	}
	defer s.close()
	for c.think(writeEvery) {
		a := access{key: drawKey(c), reads: true, writes: c.rng.IntN(3) > 0, value: newValue(c)}
		w.perform(c, &a, func(ctx context.Context) (err error) {
			if a.writes {
				a.old, err = s.Propose(ctx, []byte(a.key+"="+a.value))
			} else {
				a.old, err = s.get(ctx, a.key)
			}
			return err
		})
		if err := s.Err(); err != nil {
			if c.alive() && !c.failedOnDiskError() {
				w.p.c.T.Errorf("seed %d: the machine of %s has stopped: %v", w.p.seed, c.id, err)
			}
			return
		}
	}
}

func (w *stateWorkload) check(ctx context.Context, n *stele.Node) error {
	s, err := openSwapper(ctx, n)
	if err != nil {
		return err
	}
	defer s.close()
	return w.checkWith(func(key string) (string, error) { return s.get(ctx, key) })
}

// kvWorkload reads, follows, puts, updates and deletes keys. With small segments, the store takes
// snapshots.
type kvWorkload struct {
	registers
	views map[kv.Revision]map[string]kv.Revision // the keys, as they were seen at a revision
}

func newKVWorkload(r *trial) workload {
	return &kvWorkload{registers{r, map[string][]porcupine.Operation{}}, map[kv.Revision]map[string]kv.Revision{}}
}

func (w *kvWorkload) topics() []workloadTopic { return []workloadTopic{{kvTopic, machineConfig}} }

func openKV(ctx context.Context, n *stele.Node) (*kv.Store, error) {
	return kv.Open(ctx, n, "app", kv.Config{})
}

func (w *kvWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := openKV(ctx, n)
	return err
}

func (w *kvWorkload) write(c *client) {
	var store *kv.Store
	if !c.open(func(ctx context.Context) (err error) { store, err = openKV(ctx, c.node); return err }) {
		return
	}
	for c.think(writeEvery) {
		switch c.rng.IntN(10) {
		case 0:
			w.follow(c, store)
		case 1:
			a := access{key: drawKey(c), writes: true}
			w.perform(c, &a, func(ctx context.Context) error { _, err := store.DeletePrefix(ctx, a.key); return err })
		case 2:
			w.modify(c, store)
		case 3:
			w.readInTransaction(c, store)
		}
		var seen kv.Entry
		read := access{key: drawKey(c), reads: true}
		if !w.perform(c, &read, func(ctx context.Context) (err error) {
			seen, err = store.Get(ctx, read.key)
			read.old = string(seen.Value)
			return ignore(err, kv.ErrNotFound)
		}) || !c.sleep(writeEvery/2) { // so that some updates conflict
			continue
		}
		a := access{key: read.key, old: read.old, writes: true, conditional: c.rng.IntN(3) > 0, value: newValue(c)}
		op := kv.Put(a.key, []byte(a.value))
		if a.conditional {
			op = op.If(seen.Revision)
		}
		w.perform(c, &a, func(ctx context.Context) error {
			_, err := store.Commit(ctx, op)
			a.failed = errors.Is(err, kv.ErrConflict)
			return ignore(err, kv.ErrConflict)
		})
	}
}

func (w *kvWorkload) modify(c *client, store *kv.Store) {
	a := access{key: drawKey(c), writes: true, conditional: true, value: newValue(c)}
	w.perform(c, &a, func(ctx context.Context) error {
		_, err := store.Modify(ctx, a.key, func(e kv.Entry) (kv.Op, error) {
			a.old = string(e.Value)
			return kv.Put(a.key, []byte(a.value)), nil
		})
		return err
	})
}

// readInTransaction reads a key in a function that writes nothing or fails, so that no commit checks the read.
func (w *kvWorkload) readInTransaction(c *client, store *kv.Store) {
	a := access{key: drawKey(c), reads: true}
	result := []error{nil, errors.New("declined")}[c.rng.IntN(2)]
	w.perform(c, &a, func(ctx context.Context) error {
		_, err := store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
			e, err := tx.Get(ctx, a.key)
			a.old = string(e.Value)
			return cmp.Or(ignore(err, kv.ErrNotFound), result)
		})
		return ignore(err, result)
	})
}

// follow keeps a copy of the keys for a while. Whenever it has caught up, it must agree with
// GetMany and with other copies.
func (w *kvWorkload) follow(c *client, store *kv.Store) {
	_ = c.call(func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 3*writeEvery)
		defer cancel()
		copied := map[string]kv.Revision{}
		for change, err := range store.Follow(ctx, "key-") {
			if err != nil {
				return err
			}
			for _, e := range change.Events {
				copied[e.Key] = e.Revision
				if e.Deleted {
					delete(copied, e.Key)
				}
			}
			if change.CaughtUp {
				w.compare(c, change.Revision, maps.Clone(copied))
			}
			entries, revision, err := store.GetMany(ctx, "key-0", "key-1", "key-2")
			if err != nil {
				return err
			}
			read := map[string]kv.Revision{}
			for _, e := range entries {
				if e.Revision != 0 {
					read[e.Key] = e.Revision
				}
			}
			w.compare(c, revision, read)
		}
		return nil
	})
}

func (w *kvWorkload) compare(c *client, revision kv.Revision, view map[string]kv.Revision) {
	if c.effectOf(nil) != happened {
		return
	}
	w.record(func() {
		if first, ok := w.views[revision]; ok && !maps.Equal(first, view) {
			w.p.c.T.Errorf("seed %d: %s sees %v at revision %d, which had %v", w.p.seed, c.id, view, revision, first)
		}
		w.views[revision] = view
	})
}

func (w *kvWorkload) check(ctx context.Context, n *stele.Node) error {
	store, err := openKV(ctx, n)
	if err != nil {
		return err
	}
	return w.checkWith(func(key string) (string, error) {
		e, err := store.Get(ctx, key)
		return string(e.Value), ignore(err, kv.ErrNotFound)
	})
}

// usesMachine is the promise for a node's operation on a state machine or store.
func (o *outage) usesMachine(node int, topic string) promise {
	return uses(node, o.partitionsOf(topic)...)
}

// probeState proposes through a new copy of the machine, and reads through another.
func (r *round) probeState() {
	value, writer, reader := r.app.newValue(plainValue), r.caller(), r.caller()
	with := func(i int, what string, f func(context.Context, swapperCopy) error) bool {
		return r.expect(r.usesMachine(i, stateTopic), 0, fmt.Sprintf("node %d %s %s", i, what, value), func(ctx context.Context) error {
			s, err := openSwapper(ctx, r.c.Node(i))
			if err != nil {
				return err
			}
			defer s.close()
			return f(ctx, s)
		})
	}
	r.wg.Go(func() {
		if with(writer, "proposes", func(ctx context.Context, s swapperCopy) error {
			if _, err := s.Propose(ctx, []byte(value+"=set")); err != nil {
				return err
			}
			return s.Snapshot(ctx)
		}) {
			r.app.acknowledge(stateTopic, value)
			with(reader, "reads", func(ctx context.Context, s swapperCopy) error { return s.has(ctx, value) })
		}
	})
}

func (s swapperCopy) has(ctx context.Context, key string) error {
	value, err := s.get(ctx, key)
	if err == nil && value == "" {
		return fmt.Errorf("the state machine lacks %s", key)
	}
	return err
}

// probeKV writes a key that stays and one that expires, and watches them from another node.
func (r *round) probeKV() {
	const ttl, standby = time.Second, 6 * time.Second
	key, writer, watcher := r.app.newValue(plainValue), r.caller(), r.caller()
	r.wg.Go(func() {
		var written kv.Revision
		if !r.expect(r.usesMachine(writer, kvTopic), 0, fmt.Sprintf("node %d puts %s", writer, key), func(ctx context.Context) error {
			store, err := openKV(ctx, r.c.Node(writer))
			if err == nil {
				written, err = store.Commit(ctx, kv.Put(key, nil), kv.Put("expiring/"+key, nil).WithTTL(ttl))
			}
			return err
		}) {
			return
		}
		r.app.acknowledge(kvTopic, key)
		commands := stele.TopicPartition{Topic: kvTopic}
		p := r.usesMachine(watcher, kvTopic).and(sends(commands))
		r.expect(p, ttl+standby, fmt.Sprintf("node %d sees %s expire", watcher, key), func(ctx context.Context) error {
			store, err := openKV(ctx, r.c.Node(watcher))
			if err != nil {
				return err
			}
			for change, err := range store.WatchKey(ctx, "expiring/"+key, written) {
				if err != nil || change.Events[0].Expired {
					return err
				}
			}
			return nil
		})
	})
}

// checkState checks that the state machine and the store have what was acknowledged.
func checkState(ctx context.Context, n *stele.Node, acked map[string][]string) error {
	s, err := openSwapper(ctx, n)
	if err != nil {
		return err
	}
	defer s.close()
	for _, key := range acked[stateTopic] {
		if err := s.has(ctx, key); err != nil {
			return err
		}
	}
	store, err := openKV(ctx, n)
	for i := 0; i < len(acked[kvTopic]) && err == nil; i++ {
		_, err = store.Get(ctx, acked[kvTopic][i])
	}
	return err
}
