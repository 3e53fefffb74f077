package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"runtime/debug"
	"time"
)

// A Subject is a system under test: several nodes that each hold a replica of
// every partition. The other interfaces in this file are optional.
type Subject interface {
	// Start creates the cluster, or reopens it if dir has data. It returns when
	// every partition has a leader.
	Start(ctx context.Context, dir string, nodes, partitions int, durable bool) error
	// Produce sends a value to the partition's leader. It returns when a quorum has
	// committed the value and, if durable, synced it.
	Produce(ctx context.Context, partition int, value []byte) error
	// Note describes the version and all settings that affect the results.
	Note(durable bool) string
	// Close stops all nodes. It may be called after Start failed.
	Close() error
}

// A Future is a pending write. Wait must be called once.
type Future interface {
	Wait(ctx context.Context) error
}

// An AsyncProducer pipelines writes. The caller does not modify value.
type AsyncProducer interface {
	ProduceAsync(ctx context.Context, partition int, value []byte) (Future, error)
}

// A BatchProducer commits several records as one unit.
type BatchProducer interface {
	ProduceBatch(ctx context.Context, partition int, values [][]byte) error
}

// A KeyedProducer partitions records by key and sends them all through one node,
// which does not lead partition 0. It calls done once, from any goroutine.
type KeyedProducer interface {
	ProduceKeyed(ctx context.Context, key, value []byte, done func(error))
}

// A Consumer reads the first n records of a partition and returns the number of
// records and value bytes that it saw.
type Consumer interface {
	Consume(ctx context.Context, partition int, n int64) (records, bytes int64, err error)
}

// A Tailer reads all partitions from the start, and waits for new records until
// ctx ends. It may call deliver concurrently.
type Tailer interface {
	Tail(ctx context.Context, deliver func(value []byte)) error
}

// A Follower reads partition 0 from the start, and waits for new records until ctx ends.
type Follower interface {
	Follow(ctx context.Context, deliver func(value []byte)) error
}

// A Subscriber tracks the progress of consumers in replicated state.
type Subscriber interface {
	// NewGroup creates a subscription with at most one active worker per partition, which
	// receives records in order and commits their offsets.
	NewGroup(ctx context.Context, name string, batch int) (Subscription, error)
	// NewQueue creates a subscription whose workers share all partitions and
	// acknowledge each record. If explicit is true, they must not use a handler API.
	NewQueue(ctx context.Context, name string, workers, batch int, explicit bool) (Subscription, error)
}

// A Subscription delivers all records from the start.
type Subscription interface {
	// Work runs one worker until ctx ends. It calls acked with the size of each
	// batch once a quorum has stored its acknowledgement.
	Work(ctx context.Context, worker int, acked func(records int)) error
	// Pending returns the number of records that are not acknowledged.
	Pending(ctx context.Context) (int64, error)
	// Delete removes the subscription. No worker may be running.
	Delete(ctx context.Context) error
	// Note describes the settings.
	Note() string
}

// A LeaderStopper stops the node that leads a partition and describes how. Later
// writes go to the remaining nodes.
type LeaderStopper interface {
	// KillLeader stops the node as abruptly as the subject allows.
	KillLeader(ctx context.Context, partition int) (how string, err error)
	// CloseLeader transfers leadership and stops the node gracefully.
	CloseLeader(ctx context.Context, partition int) (how string, err error)
}

// A Delayer can delay the traffic between its nodes. SetDelay is called before Start.
type Delayer interface {
	SetDelay(oneWay time.Duration)
}

// A RemoteCaller can make its calls from a client that is as far from the nodes as they are from
// each other. CallFromClient is called before Start.
type RemoteCaller interface {
	CallFromClient()
}

// A CreateTimer reports the part of Start that it spent creating partitions and
// electing their leaders.
type CreateTimer interface {
	CreateTime() time.Duration
}

// A Refresher must be told to look up a partition's leader after a failed write.
type Refresher interface {
	Refresh(ctx context.Context, partition int) error
}

// subjects maps the names accepted by -subjects to constructors.
var subjects = map[string]func() Subject{
	"stele":              func() Subject { return &steleSubject{} },
	"nats-tcp":           func() Subject { return &natsSubject{} },
	"nats-inproc":        func() Subject { return &natsSubject{inProcess: true} },
	"nats-procs":         func() Subject { return &natsSubject{processes: true} },
	"dragonboat-tcp":     func() Subject { return &dragonboatSubject{} },
	"dragonboat-chan":    func() Subject { return &dragonboatSubject{inMemory: true} },
	"dragonboat-default": func() Subject { return &dragonboatSubject{sharded: true} },
	"dragonboat-small":   func() Subject { return &dragonboatSubject{sharded: true, smallStore: true} },
	"hraft-tcp":          func() Subject { return &hraftSubject{} },
	"hraft-mem":          func() Subject { return &hraftSubject{inMemory: true} },
	"etcd-grpc":          func() Subject { return &etcdSubject{} },
	"etcd-inproc":        func() Subject { return &etcdSubject{inProcess: true} },
	"river":              func() Subject { return &riverSubject{} },
}

// as returns s as the optional interface T.
func as[T any](s Subject) (T, error) {
	t, ok := s.(T)
	if !ok {
		return t, errUnsupported[T]()
	}
	return t, nil
}

// errUnsupported says that a subject lacks the optional interface T.
func errUnsupported[T any]() error {
	return fmt.Errorf("%s: %w", reflect.TypeFor[T]().Name(), errors.ErrUnsupported)
}

// moduleVersion returns the version of a dependency of this program.
func moduleVersion(path string) string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			if m.Path == path {
				return m.Version
			}
		}
	}
	return "(unknown version)"
}

// pack joins values into one raft entry or message, each prefixed with its length.
func pack(values [][]byte) []byte {
	size := 0
	for _, v := range values {
		size += 4 + len(v)
	}
	entry := make([]byte, 0, size)
	for _, v := range values {
		entry = append(binary.LittleEndian.AppendUint32(entry, uint32(len(v))), v...)
	}
	return entry
}
