package kv

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// The tasks of a batch run in order, so their reads would take a round trip each. Only their functions know the keys. A
// batch that has waited for a few reads therefore probes the remaining functions: each runs in a transaction that is
// thrown away, and in which a read fails instead of sending a request. One request then brings all of those keys.
//
// A function meets nothing new in a probe. It may always run again, and its reads may always be outdated or fail.

const (
	// requestsBeforeProbe is how many reads a batch waits for before it probes, and how many tasks must be left.
	requestsBeforeProbe = 4
	// maxProbes bounds the probes of a task. Each finds one more of its reads.
	maxProbes = 4
)

// A notFetched is the error of a read in a probe. It has no keys for a listing.
type notFetched struct{ keys []string }

func (notFetched) Error() string {
	return "kv: the read is put off until those of the other records are known, and the function will run again"
}

func (notFetched) Unwrap() error { return raftlog.ErrRetry }

// waitsForReads reports whether the transaction has sent enough requests to another node to prefetch.
func (tx *Tx) waitsForReads() bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return tx.reads.requests >= requestsBeforeProbe && !(tx.near && tx.store.handle.Local())
}

// prefetch adds the keys that tasks will read to the snapshot. That is then no longer of one revision, which is safe
// only after several requests: the reads of the transaction are then checked in any case.
func (tx *Tx) prefetch(ctx context.Context, tasks []task) {
	known := snapshot{keys: map[string]Entry{}}
	for range maxProbes {
		var keys []string
		keys, tasks = tx.probe(ctx, tasks, known)

		// The tasks will read for themselves what is too large, and report any other error.
		items, revision, err := tx.fetchKeys(ctx, keys)
		if err != nil || len(items) == 0 {
			break
		}
		known.revision = max(known.revision, revision)
		for _, it := range items {
			known.keys[it.Key] = entryOf(it)
		}
	}

	tx.mu.Lock()
	defer tx.mu.Unlock()
	maps.Copy(known.keys, tx.snapshot.keys)
	tx.snapshot.keys = known.keys
	tx.snapshot.revision = max(tx.snapshot.revision, known.revision)
}

// probe returns the keys that tasks lack next, as far as one commit can check them, and the tasks that lack them.
func (tx *Tx) probe(ctx context.Context, tasks []task, known snapshot) (keys []string, waiting []task) {
	for _, t := range tasks {
		probe := &Tx{store: tx.store, snapshot: known, probing: true}
		_ = probe.run(ctx, t.run) // only the real run has a result

		lacks, _ := errors.AsType[notFetched](probe.err)
		if len(known.keys)+len(keys)+len(lacks.keys) > MaxOps {
			break
		}
		if len(lacks.keys) > 0 {
			keys = append(keys, lacks.keys...)
			waiting = append(waiting, t)
		}
	}

	slices.Sort(keys)
	return slices.Compact(keys), waiting
}
