package kv

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

const (
	// maxStep bounds the name of a step, in bytes.
	maxStep = 64
	// tasksPerRead keeps one request within kvstate.MaxOps and kvstate.MaxBytes, even if no two tasks share a set.
	tasksPerRead = 256
	// versionWait is how long a call waits for the cluster version, which rises seconds after a cluster has started.
	versionWait = 30 * time.Second
)

// errHandled refuses a commit with a mark that the store has already.
var errHandled = raftlog.Refused(errors.New("kv: the job has been handled"))

var errStepTaken = raftlog.Refused(errors.New("kv: the handler has done this step of the job already, so a second change would " +
	"never be committed: call Store.Once with a step of its own for each change, or make them in one function"))

// A task is one step of one job.
type task struct {
	mark  kvstate.Mark
	watch func() func() bool // see ident.Delivery.Watch
	run   func(context.Context, *Tx) error
	reads readMode
	index int // among the records of OnceEach
}

// deliveryOf returns an error unless a queue or a group has delivered the job. Equal messages would otherwise count as one.
func deliveryOf(job Job) (d ident.Delivery, _ error) {
	if job != nil {
		d = job.Internals()
	}
	if d.Source == nil {
		return d, invalid.Field("job", "one that no queue or group has delivered", "the handler's argument, or a result of topictest.Job")
	}
	return d, nil
}

// taskOf returns a task that has no function yet.
func (s *Store) taskOf(ctx context.Context, call string, job Job, step string) (task, error) {
	d, err := deliveryOf(job)
	if err != nil {
		return task{}, err
	}
	if len(step) > maxStep {
		return task{}, invalid.Field("step", fmt.Sprint(len(step), " bytes"), fmt.Sprint("at most ", maxStep, " bytes"))
	}
	if err := s.requireFor(ctx, call, d, since.LastingMarks); err != nil {
		return task{}, err
	}

	// Two groups can run Store.Consumer for different purposes, so they must not share a step that has no name.
	identify := d.SharedID
	if step == "" {
		identify = d.ID
	}
	id, err := identify(ctx)
	var moved bool
	if err == nil {
		moved, err = d.MayHaveMoved(ctx, id)
	}
	if err != nil {
		return task{}, fmt.Errorf("kv: identify the job: %w", err)
	}

	t := task{mark: s.markOf(d, id, step, moved), watch: d.Watch}
	if step == "" {
		t.mark.Expiring = expiringKey(d)
	}
	return t, nil
}

// markOf returns the mark of a step, without its expiring key.
//
// Another cluster can go back to an older disk without this store, or have clones, and no era shows that. So its jobs are
// known by their contents too. Each then has a set of its own, which must not stay forever.
//
// A job that a restore may have moved can have a mark of the other kind. A job that was appended since is not compared
// with those: it would cost a key for each job of this cluster, and a clone's job could be taken for its sibling's.
func (s *Store) markOf(d ident.Delivery, id ident.ID, step string, moved bool) kvstate.Mark {
	byPlace := kvstate.MarkOf(id, step)
	own := d.IsFrom(s.id.cluster)
	if own && !moved {
		return byPlace
	}

	byContents := kvstate.MarkOf(id.WithContents(&d.Record), step)
	byContents.TTL = s.handledTTL.Milliseconds()
	mark, other := byContents, byPlace
	if own {
		mark, other = byPlace, byContents
	}

	if moved {
		mark.OtherSet = other.Set
	}
	return mark
}

// requireFor is like require, but limits the wait, because a job is listed as a problem only once its handler has returned.
func (s *Store) requireFor(ctx context.Context, call string, d ident.Delivery, version uint64) error {
	if ctx == nil {
		return &stele.NilContextError{Call: call}
	}

	// Within a consumer's Run, a wait could exceed ProcessTimeout. Run waits between its calls instead.
	inRun := d.Source.Kind == ident.Group && d.Attempt.InRun()
	if err := s.meta.Require(version); err == nil || inRun {
		return err
	}

	ctx, cancel := clock.CancelAfter(ctx, versionWait)
	defer cancel()
	return s.require(ctx, call, version)
}

// alone calls do for a step of a delivery, unless another caller has done that step for the same delivery. do would then
// be skipped in silence, although it is another change.
func (s *Store) alone(d ident.Delivery, name string, caller uint64, do func() error) error {
	step := ident.Step{Cluster: s.id.cluster, Store: s.id.topic, Name: name}
	if d.Attempt.FinishedByOther(step, caller) {
		return errStepTaken
	}
	if err := do(); err != nil {
		return err
	}

	// Of two calls that overlap, only one has committed.
	d.Attempt.Finish(step, caller)
	if d.Attempt.FinishedByOther(step, caller) {
		return errStepTaken
	}
	return nil
}

// runTask calls the function of a task, and reports whether the task is to be marked as done.
func (s *Store) runTask(ctx context.Context, tx *Tx, t task) (counts bool, err error) {
	if t.watch != nil {
		// A job that goes back to its queue with a mark would be acknowledged without running.
		end := t.watch()
		defer func() { counts = !end() && counts }()
	}

	before := len(tx.opsFrom(0))
	err = t.run(ctx, tx)
	added := tx.opsFrom(before)

	if err == nil && slices.ContainsFunc(added, func(o Op) bool { return o.sum != nil }) {
		return false, invalid.Field("an Op with Into", "in a step of a job, which commits nothing when the job comes again",
			"Tx.Get after the Add, with the sum stored in a key or a record of the same commit")
	}

	_, postpones := errors.AsType[deadletter.Postponement](err)
	if (postpones || errors.Is(err, deadletter.ErrPermanent)) && len(added) > 0 {
		s.handle.WarnOnce("a handler has returned Snooze, RetryAfter or Permanent from a transaction, which drops its ops: " +
			"to keep them, commit them with Store.Once, and return the verdict afterwards")
	}
	return err == nil, err
}

func (s *Store) isDone(ctx context.Context, t task) (bool, error) {
	todo, err := s.notDone(ctx, []task{t})
	return err == nil && len(todo) == 0, err
}

// notDone returns the tasks whose marks a linearizable read does not find. Of tasks with one mark, it returns the first.
func (s *Store) notDone(ctx context.Context, tasks []task) (todo []task, _ error) {
	taken := map[kvstate.Mark]bool{}
	sets := map[string]kvstate.MarkSet{}
	exists := map[string]bool{}

	for some := range slices.Chunk(tasks, tasksPerRead) {
		items, err := s.readMarks(ctx, some, exists)
		if err != nil {
			return nil, err
		}
		for _, it := range items {
			exists[it.Key] = it.Revision != 0
			if sets[it.Key], err = kvstate.DecodeMarkSet(it.Value); err != nil {
				return nil, errMalformed
			}
		}

		for _, t := range some {
			m := t.mark
			done := sets[m.Set].Has(m.Offset) || sets[m.OtherSet].Has(m.Offset) || exists[m.Expiring]
			if !done && !taken[m] {
				taken[m] = true
				todo = append(todo, t)
			}
		}
	}
	return todo, nil
}

// readMarks returns an item for each key that the marks of tasks name, unless known has the key.
func (s *Store) readMarks(ctx context.Context, tasks []task, known map[string]bool) ([]kvstate.Item, error) {
	var keys []string
	for _, t := range tasks {
		keys = append(keys, t.mark.Set, t.mark.OtherSet, t.mark.Expiring)
	}
	slices.Sort(keys)
	keys = slices.DeleteFunc(slices.Compact(keys), func(key string) bool {
		_, read := known[key]
		return read || key == ""
	})
	if len(keys) == 0 {
		return nil, nil
	}

	// Replicas would take a RequestGetMany of an expiring key for that of an old worker.
	r, err := s.query(ctx, kvstate.Request{Type: kvstate.RequestTogether, Keys: keys}, false)
	if err == nil && len(r.Items) != len(keys) {
		err = errMalformed
	}
	for i := 0; i < len(keys) && err == nil; i++ {
		r.Items[i].Key = keys[i]
	}
	return r.Items, err
}

// expiringKey returns the key that marks the empty step of d below cluster version 13. It is stored, so it must never change:
//
//	_stele/handled/ | digest of kind, name and topic | / | partition | / | offset | / | digest of timestamp, key and value
//
// Numbers are hexadecimal, and the offset has 12 digits or more, so that new keys are written side by side. A digest is
// the first 9 bytes of a SHA-256, in base64url. Its input has each number as a uvarint, and each string after its length.
//
// The second digest tells apart two records that have had the same offset, because the topic was restored or recovered.
func expiringKey(d ident.Delivery) string {
	digest := func(sum [sha256.Size]byte) string { return base64.RawURLEncoding.EncodeToString(sum[:9]) }

	from := d.Source
	reader := codec.AppendBytes(codec.AppendBytes(codec.AppendBytes(nil, string(from.Kind)), from.Name), from.Topic[:])
	return fmt.Sprintf("%s%s/%x/%012x/%s", kvstate.HandledPrefix,
		digest(sha256.Sum256(reader)), from.Partition.Index, int64(d.FirstOffset()), digest(ident.ContentDigest(&d.Record)))
}
