//go:build integration

// Package compactedmap checks that compaction and conditional writes suffice for a
// linearizable map.
package compactedmap

import (
	"context"
	"errors"

	"github.com/stelelog/stele"
)

// A Store is a linearizable map kept in one partition of a compacted topic. Open
// one on each node. The empty string stands for an absent value.
//
// Its methods are safe for concurrent use. A write whose error matches
// stele.ErrOutcomeUnknown may still take effect.
type Store struct {
	node     *stele.Node
	log      stele.TopicPartition
	producer *stele.Producer

	lock   chan struct{} // guards reader and values; unlike a mutex, it can honor a context
	reader *stele.Reader
	values map[string]string
}

// OpenStore opens a store, creating its topic if necessary. It closes with the node.
func OpenStore(ctx context.Context, node *stele.Node, topic string) (*Store, error) {
	_, err := node.CreateTopic(ctx, topic, stele.TopicConfig{Compact: true})
	if err != nil && !errors.Is(err, stele.ErrTopicExists) {
		return nil, err
	}
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return nil, err
	}
	return &Store{node: node, log: stele.TopicPartition{Topic: topic}, producer: producer, lock: make(chan struct{}, 1)}, nil
}

// Get returns the value of key.
func (s *Store) Get(ctx context.Context, key string) (string, error) {
	value, _, err := s.lookup(ctx, key)
	return value, err
}

// Put sets the value of key. An empty value deletes the key.
func (s *Store) Put(ctx context.Context, key, value string) error {
	_, err := s.producer.ProduceTo(ctx, s.log.Topic, s.log.Partition, record(key, value))
	return err
}

// CompareAndSet sets key to value if it equals old, and reports whether it did.
func (s *Store) CompareAndSet(ctx context.Context, key, old, value string) (bool, error) {
	for {
		current, next, err := s.lookup(ctx, key)
		if err != nil || current != old {
			return false, err
		}
		// The append succeeds only if nothing was written since the lookup.
		err = s.producer.ProduceIf(ctx, s.log, next, record(key, value))
		if _, conflict := errors.AsType[*stele.ConflictError](err); !conflict {
			return err == nil, err
		}
	}
}

func record(key, value string) stele.Record {
	if value == "" {
		return stele.Record{Key: []byte(key)} // a nil value is a tombstone
	}
	return stele.Record{Key: []byte(key), Value: []byte(value)}
}

// lookup returns the current value of key and the offset as of which it holds.
func (s *Store) lookup(ctx context.Context, key string) (string, stele.Offset, error) {
	tail, err := s.node.NewReader(ctx, s.log, stele.FromEnd()) // after every acknowledged write
	if err != nil {
		return "", 0, err
	}
	defer tail.Close()
	select {
	case s.lock <- struct{}{}:
		defer func() { <-s.lock }()
	case <-ctx.Done():
		return "", 0, errors.Join(stele.ErrRetry, ctx.Err())
	}
	for {
		switch err := s.catchUp(ctx, tail.Offset()); {
		case errors.Is(err, stele.ErrMissedDelete): // idle for too long: rebuild the map
			s.reader.Close()
			s.reader = nil
		case err != nil:
			return "", 0, err
		default:
			return s.values[key], s.reader.Offset(), nil
		}
	}
}

// catchUp applies the log to the map, at least up to end.
func (s *Store) catchUp(ctx context.Context, end stele.Offset) (err error) {
	if s.reader == nil {
		s.values = map[string]string{}
		if s.reader, err = s.node.NewReader(ctx, s.log, stele.FromStart()); err != nil {
			return err
		}
	}
	// Compaction may have replaced a record before end by one after it, so the map
	// is complete only at the high watermark.
	for s.reader.Offset() < max(end, s.reader.HighWatermark()) {
		view, err := s.reader.Fetch(ctx, 1<<20)
		if err != nil {
			return err
		}
		for view.Next() {
			if r := view.Record(); r.Value == nil {
				delete(s.values, string(r.Key))
			} else {
				s.values[string(r.Key)] = string(r.Value)
			}
		}
		if err := view.Err(); err != nil {
			return err
		}
	}
	return nil
}
