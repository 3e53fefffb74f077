// Package stores runs the library's own state machines, such as key-value stores.
//
// A store runs on each node that has a replica of its commands, without a call from the
// host, and keeps its state in a directory there. That is a cache: it can be rebuilt from
// the topic, and is removed with the replica.
//
// Any node or client reaches a store through a [Handle]. It appends a command itself, so
// that the producer makes it happen once. The result comes from the local copy, or else with the
// leader's acknowledgement. If neither has it in time, the handle asks any replica. A program's
// own handles hold a [Reference], which can move on to a restored store.
package stores

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// ErrDamaged, in an error of a Store or of Kind.Open, makes the node discard the store's
// directory and rebuild it. After other errors, the store is closed and opened again.
var ErrDamaged = errors.New("the local copy is damaged")

// A Kind is a type of store.
type Kind struct {
	// Name is part of the name of each store's topic. It has no dot.
	Name string
	// Open opens or creates the local copy of a store.
	Open func(Env) (Store, error)
	// Removes reports whether a command only removes data, so that a full disk accepts it. It may be nil.
	Removes func(command []byte) bool
	// Topics returns the topics that a client must be allowed to write for a command. It may be nil.
	Topics func(command []byte) []storage.Incarnation
	// KeepsAlive says that the commands are small, and that something expires unless they arrive in time.
	KeepsAlive bool
}

// Env holds what a Store gets from its node.
type Env struct {
	ext.Env
	Topics *topic.Manager
	Topic  metastore.Topic
	FS     storage.FS
	Dir    string // exists, and belongs to the store
	// Handle reaches the store itself. Run proposes commands through it.
	Handle *Handle
	// Standby returns how long this replica should leave overdue work to the others: not
	// at all on the leader, and otherwise a few seconds. Such work must be idempotent.
	Standby func() time.Duration
	// Fail stops the local copy like an error of Apply. It does not block.
	Fail func(error)
}

// DiskFull reports whether this node's disk is known to be full.
func (e *Env) DiskFull() bool {
	if e.Meta == nil { // a store can be opened without a node
		return false
	}
	self, _ := e.Meta.Member(e.Node)
	return self.Liveness.Impairment == metastore.DiskFull
}

// A Store is the local copy of a state machine. Only Query, Run and the result of Snapshot
// run concurrently with other methods, and never with Restore or Close.
type Store interface {
	// Apply executes a command, which may be malformed, and returns its encoded result.
	// An error stops the store. Query must not see the effects before Commit.
	Apply(rsm.Entry) ([]byte, error)
	// Snapshot and Restore are those of rsm.Machine.
	Snapshot() (io.WriterTo, error)
	Restore(io.Reader) error
	// Commit need not sync: what a crash loses is applied again.
	rsm.Durable
	// Query answers a request, which may be malformed. It may wait for as long as the
	// caller's Read.Wait. After an error, the caller tries another replica, so refusals
	// belong in the response.
	Query(ctx context.Context, request []byte) ([]byte, error)
	// Run does background work while the store has caught up.
	Run(ctx context.Context)
	Close() error
}
