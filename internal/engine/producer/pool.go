package producer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/trace"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Env is what producers need from their node. See topic.Config for the fields they share.
type Env struct {
	Node        storage.NodeID
	Life        context.Context // ends when the node closes
	Meta        *metastore.Store
	Clock       clock.Clock
	Logger      *zap.Logger
	Rand        func() uint64
	CallTimeout time.Duration
	Trace       request.Trace
	Propagator  *trace.Propagator // may be nil
	Problems    *problem.List     // may be nil
	Overload    *overload.Monitor
	Stats       *Stats
	Builders    *batch.Builders
	Admit       admit.Rules
	Topics      Topics
	Router      Router
}

// Stats holds the counters of topic.Stats that producers update.
type Stats struct {
	Records, Batches, Bytes, Forwarded, ForwardCalls, Retries, Conflicts, Lost atomic.Uint64
	Duplicates, DeduplicationFull                                              atomic.Uint64
}

// Topics looks up topics.
type Topics interface {
	// AwaitCaughtUp waits, at most for CallTimeout, until the local metadata is usable.
	AwaitCaughtUp(ctx context.Context) error
	// Barrier waits until the local metadata reflects every earlier change.
	Barrier(ctx context.Context) error
	// Active returns the topic of a name if it is not being deleted.
	Active(ctx context.Context, name string) (metastore.Topic, error)
	// Alive reports whether an incarnation may still take records.
	Alive(storage.Incarnation) bool
}

// A Router finds and calls the leaders of partitions.
type Router interface {
	// Leader returns where a partition's leader is believed to be.
	Leader(wire.Address, metastore.Partition) Target
	// WhyNoLeader returns the error for a partition without a known leader. The outcome is Retry.
	WhyNoLeader(wire.Address, metastore.Partition) error
	// Observe records the result of a call to a presumed leader.
	Observe(a wire.Address, p metastore.Partition, node storage.NodeID, err error)
	// Replica returns the local replica, or nil.
	Replica(wire.Address) *local.Replica
	// Opened returns a channel that is closed when a local replica may have opened.
	Opened() <-chan struct{}
	// Informed returns the local replica, or nil if there is none or it does not follow the
	// leader.
	Informed(wire.Address) *local.Replica
	// Call sends one request and returns the encoded response.
	Call(ctx context.Context, to storage.NodeID, method string, request []byte) ([]byte, error)
}

// A Target is where to send a partition's batches.
type Target struct {
	Local LocalLeader    // not nil if this node leads
	Node  storage.NodeID // the presumed remote leader, or 0
	Term  storage.Term   // of that leader, if known
	Sure  bool           // it is more than a guess
}

// A LocalLeader is a replica on this node that leads its partition. Values are comparable.
type LocalLeader interface {
	// OnTurn calls f in the next turn of the raft loop, or returns false.
	OnTurn(f func()) bool
	// Refuses returns why the replica takes no records, or nil.
	Refuses() error
	// Append proposes a batch that this process built.
	Append(batch.Batch, partition.Waiter) error
	// Reopen inspects the error of an append, reopens a partition whose soft deletion was
	// undone, and returns the error to report.
	Reopen(error) error
}

// A Pool is the set of a node's producers. It is safe for concurrent use.
type Pool struct {
	env      Env
	draining atomic.Bool
	losses   labeled.Set[losses] // by topic
	finish   finish
	limiters overload.Set[wire.Address] // see Producer.limiterOf

	mu struct {
		sync.RWMutex
		producers map[*Producer]bool
		closed    error // the cause of Abort
	}
}

// NewPool returns an empty pool.
func NewPool(env Env) *Pool {
	pool := &Pool{env: env}
	pool.mu.producers = map[*Producer]bool{}
	return pool
}

// Overload returns the node's monitor of shed calls, which all writers share.
func (pool *Pool) Overload() *overload.Monitor { return pool.env.Overload }

func (pool *Pool) all() []*Producer {
	pool.mu.RLock()
	defer pool.mu.RUnlock()
	return slices.Collect(maps.Keys(pool.mu.producers))
}

// Keep fails the records of incarnations that are not alive, and forgets those topics.
func (pool *Pool) Keep(alive func(storage.Incarnation) bool) {
	for _, p := range pool.all() {
		p.keep(alive)
	}
}

// Drain makes the producers refuse new records, and returns the bytes that still await a
// result.
func (pool *Pool) Drain() (bytes uint64) {
	pool.draining.Store(true)
	for _, p := range pool.all() {
		bytes += p.buffer.taken()
	}
	return bytes
}

// Undrain reverses Drain.
func (pool *Pool) Undrain() { pool.draining.Store(false) }

// Draining reports whether Drain is in effect.
func (pool *Pool) Draining() bool { return pool.draining.Load() }

// Abort closes the pool and fails every pending record with cause, which must match
// ErrClosed.
func (pool *Pool) Abort(cause error) {
	pool.mu.Lock()
	pool.mu.closed = cause
	pool.mu.Unlock()
	for _, p := range pool.all() {
		p.abort(cause)
	}
}

// AwaitCallbacks waits for the callbacks of an aborted pool, unless one of them calls it.
func (pool *Pool) AwaitCallbacks(ctx context.Context) error {
	if inCallback() {
		return nil
	}
	for _, p := range pool.all() {
		if err := p.awaitCallbacks(ctx); err != nil {
			return fmt.Errorf("topic: closed, but a ProduceAsync callback has not returned: %w", err)
		}
	}
	return nil
}
