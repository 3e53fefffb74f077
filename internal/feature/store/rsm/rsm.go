// Package rsm runs a replicated state machine on a topic. It is the engine of package
// topic/state, and through package stores of the key-value store and the scheduler.
//
// The topic has two partitions, so replication, repair, moves and backups need nothing new:
//
//	0  commands, and a marker for each complete snapshot
//	1  the chunks of snapshots
//
// A proposer appends a command with an idempotent producer, so the log has no duplicates
// and the machine needs no table of proposals. Every [Replica] reads the log and applies it.
//
// # Snapshots
//
// A replica writes a snapshot's chunks and then its marker. Only a snapshot whose marker is
// in the log is ever restored. That ties it to the log's history, even if a backup or a
// forced recovery has cut the partitions at different times.
//
// After the marker, the writer trims both partitions to the snapshot before. The log thus
// keeps one interval for replicas that lag. A slower replica starts again from a newer snapshot.
// While a replica restores and catches up, it holds the log as a backup does, for up to an hour.
// turn.go chooses the writer, and fallback.go deals with a snapshot that cannot be restored. At rest and on
// a full disk, compact.go reduces the topic of a store to one snapshot.
//
// # Leaders and loads
//
// The log of a host's machine may also name a leader, whose commands count only until the next
// one (lead.go), and may begin with a snapshot from elsewhere (load.go). Replicas decide both
// from the log alone, and keep what they have decided in positions and markers.
package rsm

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// MaxCommand bounds a command, in bytes.
const MaxCommand = 15 << 20

var (
	// ErrClosed means that the replica was closed.
	ErrClosed = raftlog.Retry(errors.New("state: the machine is closed"))
	// ErrFailed means that the machine panicked or returned an error that stops it.
	ErrFailed = raftlog.Retry(errors.New("state: the machine has failed on this node"))
	// ErrPosition means that a durable machine's position is not in the log.
	ErrPosition = raftlog.Refused(errors.New("state: the stored position does not belong to this log"))
	// ErrNoSnapshot means that the log was trimmed and the snapshots behind it are lost.
	ErrNoSnapshot = raftlog.Refused(errors.New("state: no snapshot covers the start of the log; restore a backup"))
	// ErrResultLost means that a command was applied, but its result is not known.
	ErrResultLost = raftlog.Unknown(errors.New("state: the command was applied, but its result is no longer known"))
	// ErrLoaded means that a load was refused, because another has succeeded.
	ErrLoaded = raftlog.Refused(errors.New("state: the machine has already been loaded"))
	// ErrNotEmpty means that a load was refused, because the machine was used without one.
	ErrNotEmpty = raftlog.Refused(errors.New("state: cannot load a machine that already has commands or snapshots"))
)

// An Entry is a committed command. It is the same on every replica.
type Entry struct {
	// Command may be kept, but not modified.
	Command []byte
	Offset  storage.Offset
	// Epoch rises after a forced recovery or a restore, which may reuse offsets.
	Epoch uint32
	// Time is the append time, by the cluster's clock.
	Time time.Time
}

// A Machine is the state of one replica. Its methods are not called concurrently.
type Machine[R any] interface {
	// Apply executes a command. An error is its result, unless it comes from Fail.
	Apply(Entry) (R, error)
	// Snapshot captures the state. The result's WriteTo runs concurrently with Apply,
	// and its Close, if it has one, is called afterwards.
	Snapshot() (io.WriterTo, error)
	// Restore replaces the state with a snapshot.
	Restore(io.Reader) error
}

// Durable is implemented by a Machine that keeps its state across restarts.
type Durable interface {
	// Position returns the last position given to Commit, or nothing. An interrupted
	// Restore must leave the old state, or no position.
	Position() ([]byte, error)
	// Commit stores position atomically with the effects of all earlier calls.
	Commit(position []byte) error
}

// Fail returns an error with which Apply stops its replica instead of rejecting a command.
func Fail(err error) error { return &failure{err} }

type failure struct{ cause error }

func (f *failure) Error() string { return fmt.Sprint(f.cause) }
func (f *failure) Unwrap() error { return f.cause }
