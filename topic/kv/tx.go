package kv

import (
	"fmt"
	"math"
	"strconv"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/invalid"
)

// uncommitted is the revision of a value that a transaction has written itself. 0 would mean that the key is absent.
const uncommitted Revision = math.MaxUint64

// maxHeldBytes bounds the memory of a transaction that has no ops and has read more keys than a commit could check.
const maxHeldBytes = 64 << 20

// A Tx collects the reads and ops of one call of the function of [Store.Transact]. It is safe for concurrent use.
// Once the function has returned, its methods return stele.ErrTxDone, so the function must wait for its goroutines.
//
// After any error of its methods except [ErrNotFound] and an *AddError, the transaction commits nothing, even if
// the function ignores the error. Its methods then return that error again.
type Tx struct {
	store    *Store
	token    uint32   // of the transaction's claim in the lines of hot keys, or 0
	near     bool     // its reads may be stale
	direct   bool     // those of keys are not; see directRuns
	snapshot snapshot // is read in place of the store

	// mu guards the other fields. It is not held during requests. They do not change once ended is set.
	mu    sync.Mutex
	ended bool
	err   error // the first, after which nothing is committed

	ops    []Op
	writes map[string][]kvstate.Op // for each key, the ops from its last Put or Delete on
	reads  readSet
	size   int // of the commit so far, towards MaxCommitSize

	reading stopwatch // runs during the store's reads
	waiting stopwatch // runs during the waits for turns
}

// Add adds ops to the commit, in order. It returns a *stele.InvalidError at the first op that is invalid, or with which
// the transaction exceeds MaxOps or MaxCommitSize. [Store.Transact] returns that error too, so a function need only
// check it to stop early.
//
// As in [Store.Commit], a condition refers to the state before the commit. The exception is a Put or Add with If(0)
// on a key that the transaction has already written. That fails with [ErrExists], unless the last write was a Delete.
func (tx *Tx) Add(ops ...Op) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()

	// Few callers check this error, and no other can reach them any more.
	if tx.ended {
		tx.store.handle.WarnOnce("ops were added to a transaction after its function had returned, and are not committed: wait for its goroutines")
		return stele.ErrTxDone
	}

	for i := 0; i < len(ops) && tx.err == nil; i++ {
		tx.err = tx.addLocked(ops[i])
	}
	return tx.err
}

func (tx *Tx) addLocked(o Op) error {
	if o.merge != nil {
		o.op.Value = tx.mergedLocked(o)
	}
	if err := o.check(); err != nil {
		return err
	}
	o, err := tx.decideConditionLocked(o)
	if err != nil {
		return err
	}

	tx.ops = append(tx.ops, o)
	tx.size += o.size()
	if o.op.Writes() {
		tx.noteWriteLocked(o.op)
	}
	return tx.checkLimitsLocked()
}

// mergedLocked returns the value that o puts in place of the one that the transaction has read, if there is one.
func (tx *Tx) mergedLocked(o Op) []byte {
	stored, wasRead := tx.reads.entry(o.op.Key)
	if !wasRead {
		return o.op.Value
	}

	old, err := tx.viewLocked(stored)
	if err != nil || old.Revision == 0 {
		return o.op.Value
	}
	return o.merge(old.Value, o.op.Value)
}

// decideConditionLocked removes the condition of o, or fails, if it concerns one of the transaction's own writes.
// The store would compare it with the state before the commit, in which a key can be absent for two creations.
func (tx *Tx) decideConditionLocked(o Op) (Op, error) {
	if !o.op.Conditional || tx.writes[o.op.Key] == nil {
		return o, nil
	}

	exists := !tx.hasDeletedLocked(o.op.Key)
	switch {
	case o.creates() && exists:
		return o, &ConflictError{Key: o.op.Key, Actual: uncommitted}
	case o.creates(), exists && Revision(o.op.Revision) == uncommitted:
		o.op.Conditional = false
		o.op.Revision = 0
	}
	return o, nil
}

func (tx *Tx) noteWriteLocked(op kvstate.Op) {
	if tx.writes == nil {
		tx.writes = map[string][]kvstate.Op{}
	}

	if op.Action == kvstate.ActionAdd {
		tx.writes[op.Key] = append(tx.writes[op.Key], op)
	} else {
		tx.writes[op.Key] = []kvstate.Op{op}
	}
}

// hasDeletedLocked reports whether the transaction's last write of a key is a Delete.
func (tx *Tx) hasDeletedLocked(key string) bool {
	own := tx.writes[key]
	return len(own) == 1 && own[0].Action == kvstate.ActionDelete
}

// hasReplacedLocked reports whether the transaction's writes of a key do not depend on its stored value.
func (tx *Tx) hasReplacedLocked(key string) bool {
	own := tx.writes[key]
	return len(own) > 0 && own[0].Action != kvstate.ActionAdd
}

// viewLocked returns a stored entry as the transaction's own writes leave it. The value is not a copy. If one of
// its additions cannot succeed, it returns the error that the commit would.
func (tx *Tx) viewLocked(e Entry) (Entry, error) {
	for _, op := range tx.writes[e.Key] {
		switch op.Action {
		case kvstate.ActionDelete:
			e = Entry{Key: e.Key}
		case kvstate.ActionPut:
			e = Entry{Key: e.Key, Value: op.Value, Revision: uncommitted}
		default:
			n, status := additionOf(op).Apply(e.Value, e.Revision != 0)
			if status != kvstate.StatusOK {
				return Entry{}, addError(e.Key, n, status)
			}
			e.Value = strconv.AppendInt(nil, n, 10)
			e.Revision = uncommitted
		}
	}
	return e, nil
}

// checkLimitsLocked follows each read and op, so that no function works on for a commit that will be refused.
func (tx *Tx) checkLimitsLocked() error {
	const remedy = "; split the work, or read with kv.Outside(ctx) what the commit does not depend on"
	count := len(tx.reads.keys) + len(tx.reads.ranges) + len(tx.ops)
	onlyReadsKeys := len(tx.ops) == 0 && len(tx.reads.ranges) == 0

	switch {
	case tx.reads.listedKeys > MaxOps:
		return invalid.Field("the number of keys that a transaction lists", tx.reads.listedKeys, fmt.Sprint("at most ", MaxOps, remedy))
	case onlyReadsKeys && (count <= MaxOps || tx.reads.bytes <= maxHeldBytes):
		return nil // there is no commit yet that could be too large
	case count > MaxOps:
		return invalid.Field("the number of reads and ops", count, fmt.Sprint("at most ", MaxOps, remedy))
	case tx.size > MaxCommitSize && len(tx.ops) > 0:
		return commitTooLarge(tx.size)
	}
	return nil
}

// locked calls f under the lock, unless the transaction has ended or failed.
func (tx *Tx) locked(f func() error) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()

	switch {
	case tx.ended:
		return stele.ErrTxDone
	case tx.err != nil:
		return tx.err
	}
	return f()
}

// fail keeps the transaction from committing. It returns the error for the caller, which is stele.ErrTxDone if
// it is too late for that.
func (tx *Tx) fail(err error) error {
	return tx.locked(func() error {
		tx.err = err
		return err
	})
}

// end makes later calls fail, and with that the fields safe to read without the lock.
func (tx *Tx) end() {
	tx.mu.Lock()
	defer tx.mu.Unlock()

	tx.ended = true
	tx.reading.stopAll()
	tx.waiting.stopAll()
}

// opsFrom returns the ops that were added after the first n. They must not be changed.
func (tx *Tx) opsFrom(n int) []Op {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.ops[n:]
}

func (tx *Tx) hasEnded() bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.ended
}

// timed runs one of the transaction's stopwatches until the result is called.
func (tx *Tx) timed(w *stopwatch) (stop func()) {
	change := func(by int) {
		tx.mu.Lock()
		defer tx.mu.Unlock()
		if !tx.ended {
			w.add(by)
		}
	}

	change(1)
	return func() { change(-1) }
}
