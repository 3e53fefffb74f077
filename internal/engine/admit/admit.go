// Package admit holds the rules for the records that a caller writes to a topic.
//
// Producers, transactions, ingress and the Kafka server all apply them through [Rules],
// once, when they accept a record. What the cluster copies or delivers afterwards is not
// checked again. Those writers also remove the headers that only the library may write; see
// [WithoutSkipHeaders].
package admit

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// Rules checks the records that callers write on a node.
type Rules struct {
	// Validate applies the application's record validator.
	Validate func(ctx context.Context, topic string, records ...record.Record) error
	// Limit is the size limit of the transport's messages. Features also size their batches by it.
	Limit msglimit.Limit
	// CompressedSize returns the size of a batch that holds only r. It is nil unless the writer compresses.
	CompressedSize func(r record.Record) int
}

// Check returns why t does not take the records, or nil.
func (r Rules) Check(ctx context.Context, t *metastore.Topic, records ...record.Record) error {
	if err := Topic(t); err != nil {
		return err
	}
	if err := r.Size(t, records); err != nil {
		return err
	}
	if reserved.HoldsMachine(t) {
		return libraryOnly(ctx, t.Name)
	}
	for i := 0; t.Config.Compact && i < len(records); i++ {
		if records[i].Key == nil {
			return noKey(i)
		}
	}
	return r.Validate(ctx, t.Name, records...)
}

// MayBeOutdated reports whether err, from Check, depends on the topic's settings. The caller then
// checks again after a linearizable read. The application's validator has not been called.
func MayBeOutdated(err error) bool {
	if _, invalid := errors.AsType[*record.ValidationError](err); err == nil || invalid {
		return false
	}
	if large, ok := errors.AsType[*record.TooLargeError](err); ok {
		return large.Size <= metastore.MaxRecordBytes
	}
	return errors.Is(err, record.ErrKeyRequired) || errors.Is(err, metastore.ErrDelayedTopic)
}

// Unconfirmed returns the error for a refusal whose linearizable read has failed.
func Unconfirmed(refusal, read error) error {
	return raftlog.Retry(fmt.Errorf("%w; this node's metadata may be outdated: %w", refusal, read))
}

// ErrReplaced means that records were addressed to a deleted topic, and a new call would reach its successor.
var ErrReplaced = raftlog.Retry(fmt.Errorf("%w, and a new topic has its name", record.ErrTopicDeleted))

// Replaced reports whether the local metadata gives a name to another topic than i.
func Replaced(meta *metastore.Store, name string, i raftlog.Incarnation) bool {
	t, err := meta.Topic(name)
	return err == nil && t.Incarnation != i
}

// Topic returns why t takes no records from callers, or nil.
func Topic(t *metastore.Topic) error {
	if t.State != metastore.TopicActive {
		return t.Refusal()
	}
	return t.CheckWritable()
}

// Ordinary returns a *metastore.InvalidError if a name is reserved for state machines, unless
// the library itself makes the call, or it names an ordinary topic that stays so after the
// changes. Only a reserved name is looked up.
func Ordinary(ctx context.Context, meta *metastore.Store, name string, changes ...func(*metastore.TopicConfig)) error {
	if !reserved.Is(name) || reserved.Permitted(ctx) {
		return nil
	}
	if ctx == nil {
		return libraryOnly(ctx, name)
	}

	t, err := meta.FindTopic(ctx, name)
	switch {
	case errors.Is(err, metastore.ErrTopicNotFound), err == nil && reserved.HoldsMachine(&t):
		return libraryOnly(ctx, name)
	case err != nil:
		return err
	}

	for _, change := range changes {
		if change != nil {
			change(&t.Config)
		}
	}
	return StaysOrdinary(name, t.Config)
}

// StaysOrdinary returns a *metastore.InvalidError if an ordinary topic would be taken for a state
// machine's with the configuration c.
func StaysOrdinary(name string, c metastore.TopicConfig) error {
	if reserved.Kind(name, c) == "" {
		return nil
	}
	return &metastore.InvalidError{
		Field:   "topic",
		Value:   name + " with two partitions, no retention and no compaction",
		Allowed: "any other configuration, because with this name that is a state machine's",
	}
}

func libraryOnly(ctx context.Context, name string) error {
	if reserved.Permitted(ctx) {
		return nil
	}
	return &metastore.InvalidError{Field: "topic", Value: name, Allowed: reserved.Allowed}
}

// Size returns a *record.TooLargeError if a record is too large for t or for the transport.
func (r Rules) Size(t *metastore.Topic, records []record.Record) error {
	topicMax := int(t.Config.MaxRecordBytes)
	// If the transport cannot carry an entry, raft resends it for ever, and the partition stops.
	plainMax := r.Limit.Records(topicMax)
	for i := range records {
		switch n := records[i].Size(); {
		case n <= plainMax:
		case r.CompressedSize == nil && plainMax < topicMax:
			return r.Limit.CheckRecord(i, n)
		case n > topicMax:
			return &record.TooLargeError{Record: i, Size: n, Max: topicMax}
		case r.Limit.CheckBatch(r.CompressedSize(records[i])) != nil:
			return r.Limit.CheckRecord(i, n)
		}
	}
	return nil
}

func noKey(i int) error { return fmt.Errorf("%w: record %d has none", record.ErrKeyRequired, i) }

// At sets the record index in err to i. It is for a record that was checked on its own, but is the
// i'th of the caller's records.
func At(i int, err error) error {
	if e, ok := errors.AsType[*record.ValidationError](err); ok {
		e.Record = i
	} else if e, ok := errors.AsType[*record.TooLargeError](err); ok {
		e.Record = i
	} else if errors.Is(err, record.ErrKeyRequired) {
		return noKey(i)
	}
	return err
}
