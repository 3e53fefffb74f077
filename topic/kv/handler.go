package kv

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/queue"
)

const (
	// handledPrefix begins the keys that mark a job or record as handled.
	handledPrefix = "_stele/handled/"
	// defaultHandledTTL is the default of Config.HandledTTL.
	defaultHandledTTL = 30 * 24 * time.Hour
)

// Worker returns a handler for a queue that commits the changes of f exactly once for each job. It runs f in
// [Store.Transact], so f may be called again, and its other effects may repeat. If f fails, the job fails.
//
// The commit also writes a key under "_stele/handled/", which expires after Config.HandledTTL. For that long, the
// handler succeeds without calling f if it gets the job again: after a crash, from an attempt that overlaps, from
// a redrive, after a restore, or from Queue.Replay. Each queue has keys of its own, so another queue can do the jobs
// again. If f adds no op, no key is written.
//
// A job has one such key in a store, so pass it to only one Worker of that store.
func (s *Store) Worker(f func(ctx context.Context, tx *Tx, job stele.QueueMessage) error) func(context.Context, stele.QueueMessage) error {
	return func(ctx context.Context, job stele.QueueMessage) error {
		if f == nil {
			return invalid.Field("f", "nil", "a function")
		}

		terms := queue.Internals(&job)
		d := delivery{"queue", terms.Queue, terms.Topic, job.Partition, job.Offset, job.Record}
		if terms.Redriven {
			d.offset = terms.FirstOffset
		}
		return s.handleOnce(ctx, d.key(), func(ctx context.Context, tx *Tx) error { return f(ctx, tx, job) })
	}
}

// Consumer is like [Store.Worker] for the records of a consumer group. A group that is moved back also passes
// over the records that it has handled within Config.HandledTTL. To handle them again, use another group.
func (s *Store) Consumer(f func(ctx context.Context, tx *Tx, r stele.ConsumerRecord) error) func(context.Context, stele.ConsumerRecord) error {
	return func(ctx context.Context, r stele.ConsumerRecord) error {
		if f == nil {
			return invalid.Field("f", "nil", "a function")
		}

		d := delivery{"group", group.Internals(&r).Group, r.Topic, r.Partition, r.Offset, r.Record}
		return s.handleOnce(ctx, d.key(), func(ctx context.Context, tx *Tx) error { return f(ctx, tx, r) })
	}
}

// handleOnce commits the ops of f together with a key, unless that exists.
func (s *Store) handleOnce(ctx context.Context, key string, f func(context.Context, *Tx) error) error {
	_, err := s.Transact(ctx, func(ctx context.Context, tx *Tx) error {
		// The read is also the condition that lets only one of two attempts commit.
		if _, err := tx.Get(ctx, key); err != ErrNotFound {
			return err
		}

		err := f(ctx, tx)
		if len(tx.ops) > 0 {
			tx.Add(Put(key, nil).WithTTL(s.handledTTL))
		}
		return err
	})
	return err
}

// A delivery is a record as a queue or group has got it.
type delivery struct {
	kind      string
	name      string // of the queue or group
	topic     string
	partition uint32
	offset    stele.Offset // at which the record was first delivered
	record    stele.Record
}

// key returns the key that marks d as handled. It is stored, so it must never change:
//
//	_stele/handled/ | digest of kind, name and topic | / | partition | / | offset | / | digest of timestamp, key and value
//
// Numbers are hexadecimal, and the offset has 12 digits or more, so that new keys are written side by side. A digest is
// the first 9 bytes of a SHA-256, in base64url. Its input has each number as a uvarint, and each string after its length.
//
// The topic goes by its name, which a restore keeps. The second digest tells apart two records that have had the same offset,
// because the topic was restored, recovered or created again.
func (d *delivery) key() string {
	digest := func(input []byte) string {
		sum := sha256.Sum256(input)
		return base64.RawURLEncoding.EncodeToString(sum[:9])
	}

	source := codec.AppendBytes(codec.AppendBytes(codec.AppendBytes(nil, d.kind), d.name), d.topic)
	contents := codec.AppendUvarints(nil, uint64(d.record.Timestamp.UnixMilli()))
	contents = codec.AppendBytes(codec.AppendBytes(contents, d.record.Key), d.record.Value)
	return fmt.Sprintf("%s%s/%x/%012x/%s", handledPrefix, digest(source), d.partition, int64(d.offset), digest(contents))
}
