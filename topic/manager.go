package topic

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/bootstrap"
	"github.com/stelelog/stele/topic/internal/forward"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/move"
	"github.com/stelelog/stele/topic/internal/producer"
	"github.com/stelelog/stele/topic/internal/repair"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/retention"
)

// Manager is a node's part in all topics: it opens the replicas that the
// metadata assigns to this node, serves other nodes, and is where producers
// and readers come from. Its methods are safe for concurrent use.
//
//	goroutine    started by     owns                             ends
//	reconciler   Open           which replicas are open          Close
//	finisher     Open           deletions that others began      Close
//	mover        Open           what leaders here do for moves,  Close
//	                            and which they hand back
//	planner      Open           which moves begin, on the node   Close
//	                            that leads the metadata
//	scrubber     Open           finding and repairing damage     Close
//	sweeper      Open           what is given back to the disk   Close
//	mend         reconciler     the log of a replica that cannot  when it is repaired, or
//	                            be opened for damage             cannot be, Close
//	retainer     Open           what leaders here remove, and    Close
//	                            what files may go
//	fill         reconciler     a log on its way here, its       when it is whole, or of no
//	                            stream and its watchdog          use, Close
//	restore      Restore-       some partitions, up to eight     with the call
//	             Quarantined
//	forward      a producer     one request to another node      with its answer, Close
//	leader watch a producer     giving such an attempt up        with it
//	recovery     a producer     a partition's batches that wait  when they are sent, Close
//	identity     a producer     the question for an identity     when it is answered, Close
//	callbacks    a producer     a partition's, one by one        when there are none, Close
type Manager struct {
	cfg       Config
	trace     request.Trace
	producers *producer.Pool
	builders  batch.Builders
	buffers   local.Buffers
	routes    routes
	ext       extServers
	opened    notify.Signal // replicas or failures changed
	broke     notify.Signal // an open replica takes no part any more, or its log cannot be continued
	aside     notify.Signal // the reconciler set replicas aside, or moved a directory to quarantine
	stocked   chan struct{} // closed when the reconciler has taken stock
	led       notify.Signal // a replica began to lead, or its group's configuration changed
	stats     counters
	// stampClock is the clock of the partitions.
	stampClock retention.ClusterClock
	fetchers   atomic.Int64 // that share the read-ahead budget

	filling chan struct{} // a place for each replica elsewhere that is filled from here
	moves   moveBoard
	kept    keptBoard // what is in quarantine

	env       *local.Env
	mover     *move.Mover
	retainer  *retention.Retainer
	bootstrap *bootstrap.Service
	repairer  *repair.Repairer
	forwarded *forward.Server
	compactor compactor

	life    context.Context // ends when the manager is closed
	stop    context.CancelFunc
	running sync.WaitGroup

	mu struct {
		sync.RWMutex
		replicas map[address]*replica
		failures map[address]error // why a replica is not open
		closed   bool
	}
}

// Open starts a manager. It waits for nothing: topics are usable when the
// metadata has caught up. The caller must end it with Close.
func Open(cfg Config) (*Manager, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, raftlog.Refused(err)
	}
	m := &Manager{
		cfg:     cfg.guarded(),
		stocked: make(chan struct{}),
		filling: make(chan struct{}, fillsServed),
	}
	m.buffers.MaxBytes = 2 * maxFetchBytes
	m.stampClock.Clock = cfg.Clock
	m.life, m.stop = context.WithCancel(context.Background())
	m.mu.replicas = map[address]*replica{}
	m.mu.failures = map[address]error{}
	m.trace = m.cfg.Trace.internal()
	m.producers = m.newProducers()
	m.forwarded = m.newForwardServer()
	rc := &reconciler{
		m: m, retries: map[address]*retry{}, lapses: map[address]*retry{}, dirs: map[storage.Incarnation]*topicDir{},
		held: map[storage.ReplicaID]heldReplica{}, fills: map[storage.ReplicaID]*fill{}, mends: map[address]*mending{},
		restores: map[address]*restoring{},
	}
	m.startWorkers()
	m.running.Go(rc.run)
	m.running.Go(m.finish)
	m.running.Go(m.planMoves)
	return m, nil
}

// Close ends everything that runs, producers and readers included; their calls
// end with ErrClosed and an outcome. It waits for callbacks of ProduceAsync,
// unless it is called from one. It is idempotent. The groups are the
// host's to close, before or after: until it is closed it may still call the
// state machines.
func (m *Manager) Close() error { return m.Shutdown(context.Background()) }

// Shutdown is like Close, but waits for ProduceAsync callbacks only until ctx
// ends. It then returns an error that matches ctx.Err(); the manager is closed
// regardless, and the remaining callbacks still run.
func (m *Manager) Shutdown(ctx context.Context) error {
	if ctx == nil {
		return ErrNoContext
	}
	m.stop()
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()
	m.producers.Abort()
	m.running.Wait()
	m.mu.Lock()
	replicas := m.mu.replicas
	m.mu.replicas = map[address]*replica{}
	m.mu.Unlock()
	for _, r := range replicas {
		r.part.Close()
	}
	return m.producers.AwaitCallbacks(ctx)
}

// replica returns the open replica of a partition on this node, or nil.
func (m *Manager) replica(a address) *replica {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.replicas[a]
}

// failure returns why a replica cannot be opened, or has failed, or nil.
func (m *Manager) failure(a address) error {
	if r := m.replica(a); r != nil {
		return r.Failed()
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.failures[a]
}
