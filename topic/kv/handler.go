package kv

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
)

// defaultHandledTTL is the default of Config.HandledTTL.
const defaultHandledTTL = 30 * 24 * time.Hour

// Worker returns a handler for a queue that commits the changes of f exactly once for each job. It runs f in
// [Store.Transact], so f may be called again, and its other effects may repeat. If f fails, the job fails.
//
// The commit also writes a key under "_stele/handled/", which expires after Config.HandledTTL. For that long, the
// handler succeeds without calling f if it gets the job again: after a crash, from an attempt that overlaps, from
// a redrive, after a restore, or from Queue.Replay. Each queue has keys of its own, so another queue can do the jobs
// again. If f adds no op, no key is written.
//
// A job has one such key in a store, so pass it to only one Worker of that store. Listings and watches show these
// keys only if their prefix begins with "_stele/". The handler needs cluster version 12.
func (s *Store) Worker(f func(ctx context.Context, tx *Tx, job stele.QueueMessage) error) func(context.Context, stele.QueueMessage) error {
	return func(ctx context.Context, job stele.QueueMessage) error {
		if f == nil {
			return invalid.Field("f", "nil", "a function")
		}

		return s.handleOnce(ctx, job.Internals(), func(ctx context.Context, tx *Tx) error { return f(ctx, tx, job) })
	}
}

// Consumer is like [Store.Worker] for the records of a consumer group. A group that is moved back also passes
// over the records that it has handled within Config.HandledTTL. To handle them again, use another group.
func (s *Store) Consumer(f func(ctx context.Context, tx *Tx, r stele.ConsumerRecord) error) func(context.Context, stele.ConsumerRecord) error {
	return func(ctx context.Context, r stele.ConsumerRecord) error {
		if f == nil {
			return invalid.Field("f", "nil", "a function")
		}

		return s.handleOnce(ctx, r.Internals(), func(ctx context.Context, tx *Tx) error { return f(ctx, tx, r) })
	}
}

// handleOnce commits the ops of f together with a key, unless that exists.
func (s *Store) handleOnce(ctx context.Context, d ident.Delivery, f func(context.Context, *Tx) error) error {
	if d.Source == nil {
		return invalid.Field("job", "one that no queue or group has delivered", "the handler's argument, or a result of topictest.Job")
	}
	key := keyOf(d)

	// An older member would show the key in listings, and redrive a job without its first offset.
	if err := s.require(ctx, "the handler of Store.Worker or Store.Consumer", since.StoreRecords); err != nil {
		return err
	}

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

// keyOf returns the key that marks d as handled. It is stored, so it must never change:
//
//	_stele/handled/ | digest of kind, name and topic | / | partition | / | offset | / | digest of timestamp, key and value
//
// Numbers are hexadecimal, and the offset has 12 digits or more, so that new keys are written side by side. A digest is
// the first 9 bytes of a SHA-256, in base64url. Its input has each number as a uvarint, and each string after its length.
//
// The second digest tells apart two records that have had the same offset, because the topic was restored or recovered.
func keyOf(d ident.Delivery) string {
	digest := func(sum [sha256.Size]byte) string { return base64.RawURLEncoding.EncodeToString(sum[:9]) }

	from := d.Source
	reader := codec.AppendBytes(codec.AppendBytes(codec.AppendBytes(nil, string(from.Kind)), from.Name), from.Topic[:])
	return fmt.Sprintf("%s%s/%x/%012x/%s", kvstate.HandledPrefix,
		digest(sha256.Sum256(reader)), from.Partition.Index, int64(d.FirstOffset()), digest(ident.ContentDigest(&d.Record)))
}
