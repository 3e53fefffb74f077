package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/request"
)

// Caller reaches the managers of other nodes: what Call sends arrives at their
// HandleCall. Errors carry an outcome; one without counts as unknown. The
// request belongs to the Caller.
type Caller interface {
	Call(ctx context.Context, to raftlog.NodeID, method string, request []byte) ([]byte, error)
}

// Config says what a Manager is made of. The zero value of a field means its
// default; Meta, Host, Store, Node and Caller have none.
type Config struct {
	// Meta says which topics there are. It must outlive the Manager.
	Meta *metastore.Store
	// Host runs the groups of the partitions.
	Host *raftlog.Host
	// Store holds the directories of the topics; the Manager neither opens nor
	// closes it.
	Store *storage.Store
	// Node is this node.
	Node raftlog.NodeID
	// Caller reaches the other nodes.
	Caller Caller
	// Streamer opens streams to the other nodes. Nil: replicas that have to be
	// filled, because a move brings them here, wait.
	Streamer Streamer

	// OnMove is told how the moves of partitions go on that this node leads, one
	// call at a time. It must not block, nor call the Manager. Default: nobody is.
	OnMove func(MoveProgress)
	// OnDamage is told when some of a replica's log on this node, or of the metadata's,
	// is found to be damaged, and when it is whole again, one call at a time. It must
	// not block, nor call the Manager. Default: nobody is.
	OnDamage func(DamageChange)
	// OnReclaimed is told what was given back to the disk, and OnReclaimRefused why
	// something was not, once for each reason; one call at a time. They must not
	// block, nor call the Manager. Default: nobody is.
	OnReclaimed      func(Reclaimed)
	OnReclaimRefused func(ReclaimRefusal)
	// OnQuarantined is told of each directory in quarantine that this Manager sees for
	// the first time, those that earlier processes left too, and OnRestored what a
	// RestoreQuarantined has restored; one call at a time, also beside OnReclaimed. They
	// must not block, nor call the Manager. Default: nobody is.
	OnQuarantined func(Quarantined)
	OnRestored    func(Restored)
	// Trace is told of operations. Default: nobody is, and nothing is spent on it.
	Trace Trace
	// Validate checks records before they are accepted. If nil, all are valid.
	Validate Validator
	// Clock is what timeouts are measured with. Default: the machine's.
	Clock clock.Clock
	// Logger; default: none.
	Logger *zap.Logger

	// CallTimeout bounds a call of another node, and how long records wait for
	// a partition that has no leader: 100 ms to 10 min. Default 10 s.
	CallTimeout time.Duration
	// FetchWait is how long a replica holds a reader's question
	// at the end of the partition before it answers that there is nothing new:
	// 10 ms to 1 min. Default 5 s.
	FetchWait time.Duration
	// MaxPendingBytes bounds the records of a partition that wait for a quorum,
	// in bytes: see PartitionConfig. Default 32 MiB. Compaction uses up to twice
	// as much for its key map, once per node.
	MaxPendingBytes int
	// StartupSweepWait is how long a node that starts waits, before it opens any
	// replica, until its metadata have caught up and it has taken stock of what
	// earlier processes left; then that is left to a later sweep. 1 s to 10 min.
	// Default 1 min.
	StartupSweepWait time.Duration
	// SweepInterval is how often this node looks for what it can give back to the
	// disk, beside when it has set something aside: 1 s to 24 h. Default 10 min.
	SweepInterval time.Duration
	// QuarantineGrace is how long the data of a deleted topic stays in quarantine: 0, the
	// default, to 10 years.
	QuarantineGrace time.Duration
	// FillBytesPerSecond bounds what replicas that are being filled get on this
	// node, and once more what is sent from here to fill others, all of them
	// together: 1 MiB to 64 GiB. Default 64 MiB.
	FillBytesPerSecond int64
	// VerifyInterval is how often all bytes of the logs on this node, those of
	// partitions and the metadata's, are read and checked: 1 min to 10,000 h. Default 24 h.
	VerifyInterval time.Duration
	// VerifyBytesPerSecond bounds what is read for that: 64 KiB to 64 GiB. Default
	// 8 MiB. A round that takes longer than the interval is followed by the next.
	VerifyBytesPerSecond int64
	// DeleteGrace is how long a topic is kept, and can be brought back, that is deleted
	// by a call of this node which does not say (WithGrace): 1 s to 10 years. Default:
	// it is not.
	DeleteGrace time.Duration
	// NoBalance keeps replicas where they are unless their node drains. Else they
	// are spread over a node that joins. It is heeded by the node that leads the
	// metadata.
	NoBalance bool
	// RebuildAfter is how long a node is marked dead before its replicas are rebuilt
	// on other nodes. A negative value or NoBalance disables that. Default 15 min.
	RebuildAfter time.Duration
	// NoHandBack keeps leaderships where they are, unless a move needs another
	// leader. Else this node hands back, a few at a time, those that belong to
	// another node (see Manager).
	NoHandBack bool
	// Rand draws ids. Default: the system's.
	Rand func() uint64
}

func (c Config) withDefaults() Config {
	if c.Clock == nil {
		c.Clock = clock.System()
	}
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	c.CallTimeout = cmp.Or(c.CallTimeout, 10*time.Second)
	c.FetchWait = cmp.Or(c.FetchWait, 5*time.Second)
	c.MaxPendingBytes = cmp.Or(c.MaxPendingBytes, 32<<20)
	c.FillBytesPerSecond = cmp.Or(c.FillBytesPerSecond, 64<<20)
	c.VerifyInterval = cmp.Or(c.VerifyInterval, 24*time.Hour)
	c.VerifyBytesPerSecond = cmp.Or(c.VerifyBytesPerSecond, 8<<20)
	c.StartupSweepWait = cmp.Or(c.StartupSweepWait, time.Minute)
	c.SweepInterval = cmp.Or(c.SweepInterval, 10*time.Minute)
	c.RebuildAfter = cmp.Or(c.RebuildAfter, 15*time.Minute)
	if c.Rand == nil {
		c.Rand = request.Rand
	}
	return c
}

// guarded returns c with panics in its callbacks recovered and logged.
func (c Config) guarded() Config {
	c.OnMove = hostcall.Callback(c.Logger, "OnMove", c.OnMove)
	c.OnDamage = hostcall.Callback(c.Logger, "OnDamage", c.OnDamage)
	c.OnReclaimed = hostcall.Callback(c.Logger, "OnReclaimed", c.OnReclaimed)
	c.OnReclaimRefused = hostcall.Callback(c.Logger, "OnReclaimRefused", c.OnReclaimRefused)
	c.OnQuarantined = hostcall.Callback(c.Logger, "OnQuarantined", c.OnQuarantined)
	c.OnRestored = hostcall.Callback(c.Logger, "OnRestored", c.OnRestored)
	c.Validate = c.Validate.guarded(c.Logger)
	c.Trace = hostcall.Trace[Operation](hostcall.NewSite(c.Logger, "Trace"), c.Trace)
	return c
}

func (c Config) validate() error {
	switch {
	case c.Meta == nil:
		return errors.New("topic: Config.Meta is nil: want the node's metadata")
	case c.Host == nil:
		return errors.New("topic: Config.Host is nil: want the node's raft groups")
	case c.Store == nil:
		return errors.New("topic: Config.Store is nil: want the node's directory")
	case c.Node == 0:
		return errors.New("topic: Config.Node is 0: want the id of this node")
	case c.Caller == nil:
		return errors.New("topic: Config.Caller is nil: want a way to other nodes")
	case c.CallTimeout < 100*time.Millisecond || c.CallTimeout > 10*time.Minute:
		return fmt.Errorf("topic: Config.CallTimeout is %v: want 100 ms to 10 min", c.CallTimeout)
	case c.FetchWait < 10*time.Millisecond || c.FetchWait > time.Minute:
		return fmt.Errorf("topic: Config.FetchWait is %v: want 10 ms to 1 min", c.FetchWait)
	case c.MaxPendingBytes < 1 || c.MaxPendingBytes > 1<<30:
		return fmt.Errorf("topic: Config.MaxPendingBytes is %d: want 1 to %d", c.MaxPendingBytes, 1<<30)
	case c.StartupSweepWait < time.Second || c.StartupSweepWait > 10*time.Minute:
		return fmt.Errorf("topic: Config.StartupSweepWait is %v: want 1 s to 10 min", c.StartupSweepWait)
	case c.DeleteGrace != 0 && (c.DeleteGrace < metastore.MinDeleteGrace || c.DeleteGrace > metastore.MaxDeleteGrace):
		return fmt.Errorf("topic: Config.DeleteGrace is %v: want 0, or 1 s to 10 years", c.DeleteGrace)
	case c.QuarantineGrace < 0 || c.QuarantineGrace > metastore.MaxDeleteGrace:
		return fmt.Errorf("topic: Config.QuarantineGrace is %v: want 0 to 10 years", c.QuarantineGrace)
	case c.SweepInterval < time.Second || c.SweepInterval > 24*time.Hour:
		return fmt.Errorf("topic: Config.SweepInterval is %v: want 1 s to 24 h", c.SweepInterval)
	case c.FillBytesPerSecond < 1<<20 || c.FillBytesPerSecond > 64<<30:
		return fmt.Errorf("topic: Config.FillBytesPerSecond is %d: want %d to %d", c.FillBytesPerSecond, 1<<20, int64(64<<30))
	case c.VerifyInterval < time.Minute || c.VerifyInterval > 10_000*time.Hour:
		return fmt.Errorf("topic: Config.VerifyInterval is %v: want 1 min to 10,000 h", c.VerifyInterval)
	case c.VerifyBytesPerSecond < 64<<10 || c.VerifyBytesPerSecond > 64<<30:
		return fmt.Errorf("topic: Config.VerifyBytesPerSecond is %d: want %d to %d", c.VerifyBytesPerSecond, 64<<10, int64(64<<30))
	}
	return nil
}
