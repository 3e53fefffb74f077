package archiving

import (
	"context"
	"io"
	"time"

	"github.com/stelelog/stele/internal/health/status"
)

// Backup is the result of backup.Internals. Node is *stele.Node.
type Backup[Node any] struct {
	NewSeries func(context.Context, Node) (Series, error)
	// Restored reports whether backup.RestoreOnce has restored the cluster, by the local metadata.
	Restored func(Node) bool
	// Hold makes the node refuse to create topics, also for clients, while the cluster has none and has neither been
	// restored nor started empty. A topic would keep it from being restored.
	Hold func(context.Context, Node) error
	// Origin tells whether the cluster may still need a restore, by a linearizable read. It records that a cluster
	// without topics is new, so that topics which appear later do not make it pass for an old one.
	Origin func(context.Context, Node) (Origin, error)
	// StartEmpty settles that a new cluster is not restored. It fails if a restore has begun.
	StartEmpty func(context.Context, Node) error
	// Scan calls visit with the batches of one topic in a chain, in the order of each partition. A
	// restart of the topic repeats offsets. The batches are borrowed.
	Scan func(c *Chain, topic string, visit func(partition uint32, batches []byte) error) error
}

// An Origin says how a cluster began.
type Origin int

const (
	OriginNew     Origin = iota // it was seen without topics, and is not settled
	OriginUnknown               // it has topics, and no restore was ever asked for
	OriginSettled               // it was restored, or has started empty
)

// A Series makes the cuts of successive backups of all topics. It remembers the partitions' states,
// and does not wake those that have not changed. It is not safe for concurrent use.
type Series interface {
	Cut(context.Context, CutConfig) (Cut, error)
}

// CutConfig configures Series.Cut.
type CutConfig struct {
	Since string // the cursor of the backup to continue, or ""
	// Lease holds the records until they are copied, and accepts the loss of those that are gone.
	// Otherwise the cut relies on the standing hold, and Write returns backup.ErrGap for any loss.
	Lease   bool
	Base    bool // holds all records for WriteBase; implies Lease
	Exclude status.Exclusions
}

// A Cut is a consistent state of all topics. The caller must close it.
type Cut interface {
	Info() CutInfo
	// Write writes the backup that continues CutConfig.Since. A topic that cannot be continued starts over.
	// If a topic is deleted before it is copied, Write moves the cut, which changes all of Info but the ID.
	Write(context.Context, io.Writer) (Written, error)
	// WriteBase, after Write, writes a full backup that the next increment continues equally well.
	// It reads from the archive the topics that are deleted before it has copied them.
	WriteBase(context.Context, io.Writer, Archived) (Base, error)
	Close(context.Context)
}

// Archived returns the backups up to the one that Cut.Write has written. It may leave out the first ones, as long
// as needed reports false for their cursors. The caller must close the chain.
type Archived func(ctx context.Context, needed func(cursor string) bool) (*Chain, error)

// A Base describes a full backup.
type Base struct {
	Written
	// Oldest is the time of the cut, unless a compacted topic was read from the archive. It is then the time of
	// the oldest backup that supplied records, which may have values that compaction has removed since.
	Oldest time.Time
}

// CutInfo describes a Cut.
type CutInfo struct {
	ID           ID
	Digest       [32]byte      // equal for cuts whose restores are equal
	Began, Ended time.Time     // it has all that was acknowledged before Began, and nothing sent after Ended
	Paused       time.Duration // for which it delayed deliveries
	Ends         Offsets
}

// Written describes a backup.
type Written struct {
	Cursor string
	Bytes  int64
	Lost   int64    // records that were removed before they could be copied
	Missed []string // topics that start over because their tombstones were removed likewise
}

// A Chain is a stream of a full backup and its increments, whose last archive is known in advance.
// Package backup takes it as an io.Reader.
type Chain struct {
	io.ReadCloser
	Head   func() io.ReadCloser // returns the last archive
	Cursor string               // of the last archive

	// Size returns the stream's length in bytes. For a long chain it is an estimate, which improves while the
	// stream is read. Outage returns the error of a store that a read waits for, or nil. Both are safe for
	// concurrent use, and are set only for a restore.
	Size   func() int64
	Outage func() error
}

// A CheckedWriter receives a backup on behalf of a user. Package backup takes it as an io.Writer.
type CheckedWriter struct {
	io.Writer
	// Check is called for each topic that was created after the backup began, before the backup includes it.
	// An error ends the backup.
	Check func(topic string) error
}

// RestorePatience is how long a restore that has begun to copy waits for its store. It is finite, so that a
// node that has lost the store for good leaves a restore at start to the others.
const RestorePatience = 10 * time.Minute
