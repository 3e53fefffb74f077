package topic

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// TopicPartition names one partition of a topic.
type TopicPartition struct {
	Topic     string
	Partition uint32
}

func (p TopicPartition) String() string { return fmt.Sprintf("%s/%d", p.Topic, p.Partition) }

// Position is where a record is.
type Position struct {
	Partition uint32
	Offset    storage.Offset
}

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
//	forward      a producer     one batch on its way elsewhere   with its answer, Close
//	leader watch a producer     giving such an attempt up        with it
//	recovery     a producer     a partition's batches that wait  when they are sent, Close
//	identity     a producer     the question for an identity     when it is answered, Close
//	callbacks    a producer     a partition's, one by one        when there are none, Close
type Manager struct {
	cfg      Config
	builders Builders
	buffers  sync.Pool // of *fetchBuffer
	routes   routes
	ext      extServers
	opened   notify.Signal // replicas or failures changed
	broke    notify.Signal // an open replica takes no part any more, or its log cannot be continued
	aside    notify.Signal // the reconciler set replicas aside, or moved a directory to quarantine
	stocked  chan struct{} // closed when the reconciler has taken stock
	led      notify.Signal // a replica began to lead, or its group's configuration changed
	stats    counters
	// stampClock is the clock of the partitions.
	stampClock clusterClock
	// suspected has what reads met; the scrubber looks at it.
	suspected   suspects
	metadataLog metadataLog
	draining    atomic.Bool // see Drain

	filling chan struct{} // a place for each replica elsewhere that is filled from here
	fillIn  *pacer
	fillOut *pacer
	moves   moveBoard
	kept    keptBoard // what is in quarantine

	life    context.Context // ends when the manager is closed
	stop    context.CancelFunc
	running sync.WaitGroup

	mu struct {
		sync.RWMutex
		replicas  map[address]*replica
		failures  map[address]error // why a replica is not open
		producers map[*Producer]bool
		closed    bool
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
		fillIn:  &pacer{clock: cfg.Clock, rate: cfg.FillBytesPerSecond},
		fillOut: &pacer{clock: cfg.Clock, rate: cfg.FillBytesPerSecond},
	}
	m.stampClock.Clock = cfg.Clock
	m.life, m.stop = context.WithCancel(context.Background())
	m.mu.replicas = map[address]*replica{}
	m.mu.failures = map[address]error{}
	m.mu.producers = map[*Producer]bool{}
	rc := &reconciler{
		Manager: m, retries: map[address]*retry{}, lapses: map[address]*retry{}, dirs: map[storage.Incarnation]*topicDir{},
		held: map[storage.ReplicaID]heldReplica{}, fills: map[storage.ReplicaID]*fill{}, mends: map[address]*mending{},
		restores: map[address]*restoring{},
	}
	mv := &mover{Manager: m, works: map[address]*moveWork{}, dead: map[storage.NodeID]time.Time{}, failed: map[address]time.Time{}}
	m.running.Go(rc.run)
	m.running.Go(m.finish)
	m.running.Go(mv.run)
	m.running.Go(m.planMoves)
	m.suspected.all = map[*replica][]storage.Index{}
	sc := &scrubber{Manager: m, ill: map[*replica]*illness{}, pace: &pacer{clock: cfg.Clock, rate: cfg.VerifyBytesPerSecond}}
	m.running.Go(sc.run)
	sw := &sweeper{Manager: m, turns: turns{}}
	m.running.Go(sw.run)
	m.running.Go((&retainer{Manager: m, clocks: map[storage.NodeID]clockWord{}}).run)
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
	producers := make([]*Producer, 0, len(m.mu.producers))
	for p := range m.mu.producers {
		producers = append(producers, p)
	}
	m.mu.Unlock()
	for _, p := range producers {
		p.abort(ErrClosed)
	}
	m.running.Wait()
	m.mu.Lock()
	replicas := m.mu.replicas
	m.mu.replicas = map[address]*replica{}
	m.mu.Unlock()
	for _, r := range replicas {
		r.part.Close()
	}
	if inCallback() {
		return nil
	}
	for _, p := range producers {
		if err := p.awaitCallbacks(ctx); err != nil {
			return fmt.Errorf("topic: closed, but a ProduceAsync callback has not returned: %w", err)
		}
	}
	return nil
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
		return r.failed()
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.failures[a]
}

// PartitionStatus is a replica that this node holds, or has to hold.
type PartitionStatus struct {
	Topic         string
	Partition     uint32
	Incarnation   storage.Incarnation
	Group         storage.GroupID
	Replica       storage.ReplicaID
	Role          raftlog.Role // 0 while the replica is not open
	Term          storage.Term
	Leader        raftlog.NodeID // 0: none is known
	Readable      bool
	Start         storage.Offset // of the first record that this replica has
	HighWatermark storage.Offset // the first offset that may not be read yet, if Readable
	Target        bool           // a move brings this replica here; until it ends it does not count
	// Silent lists, if this replica leads, the nodes whose replicas it has not
	// heard from for two election timeouts: the partition has fewer copies that
	// keep up than it should have.
	Silent []raftlog.NodeID
	// Unsettled lists, if this replica leads, the nodes that do not durably know
	// yet that the partition's replicas changed. Until it is empty none of its nodes
	// should lose its disk.
	Unsettled []raftlog.NodeID
	// Lag is, if this replica leads, how many entries the one furthest behind does
	// not have yet.
	Lag storage.Index
	// Damage is why some of the replica's log cannot be read, while it cannot: it is
	// being repaired from another replica. All else is served.
	Damage error
	// LogBytes is how many bytes of log the replica has.
	LogBytes int64
	// RetentionWaits is, if this replica leads, why it does not remove what may be
	// due by the topic's retention; empty: nothing is, or it does.
	RetentionWaits string
	Err            error // why the replica is not open, or takes no part any more; it is opened again
}

// Status returns the replicas of this node, by topic and partition. It is a
// local snapshot; nil before the metadata has caught up.
func (m *Manager) Status() []PartitionStatus {
	assigned, err := m.cfg.Meta.ListAssignments(m.cfg.Node)
	if err != nil {
		return nil
	}
	all := make([]PartitionStatus, 0, len(assigned))
	for _, a := range assigned {
		s := PartitionStatus{
			Topic: a.Topic.Name, Partition: a.Partition.Index,
			Incarnation: a.Topic.Incarnation, Group: a.Partition.Group, Replica: a.Replica, Target: a.Target,
		}
		at := addressOf(a)
		if r := m.replica(at); r != nil {
			s.Role, s.Term = r.lead.Load().role, r.lead.Load().term
			s.Leader, _ = r.leader()
			s.Start = r.part.knownStart()
			hw, err := r.part.HighWatermark()
			s.HighWatermark, s.Readable = hw, err == nil
			r.followers(&s, m.presentTicks())
			r.retention(&s)
			s.Err = r.failed()
			if d := r.damage.Load(); d != nil {
				s.Damage = d.Reason
			}
		} else {
			s.Err = m.failure(at)
		}
		all = append(all, s)
	}
	return all
}

// Stats are counters since Open.
type Stats struct {
	Records, Batches, Bytes   uint64 // of this node's producers, acknowledged; encoded bytes
	Forwarded                 uint64 // batches sent to a leader elsewhere
	Served                    uint64 // batches taken in for other nodes
	Retries                   uint64 // batches sent again
	FetchedLocal, FetchedAway uint64 // answers with records to this node's readers
	Fills                     uint64 // replicas here that were given a copy of the log
	FilledIn, FilledOut       uint64 // bytes that came for fills here, and were sent for others
	Moved, MovesCancelled     uint64 // moves that this node's leaders ended
	ReclaimedDirs             uint64 // directories that were destroyed, against proofs
	ReclaimedBytes            uint64 // of the files in them
	HandedBack                uint64 // leaderships that were given to the preferred leader
	Verified, Repaired        uint64 // bytes of logs here that were checked, and that were got from another replica
	Damages                   uint64 // replicas here of whose log some was found to be damaged
	Removed                   uint64 // bytes of replicas here that retention let go
	Restored                  uint64 // records that were appended from quarantine here
}

type counters struct {
	records, batches, bytes, forwarded, served, retries, fetchedLocal, fetchedAway atomic.Uint64
	fills, filledIn, filledOut, moved, movesCancelled, handedBack                  atomic.Uint64
	verified, repaired, damages                                                    atomic.Uint64
	reclaimedDirs, reclaimedBytes, removed, restored                               atomic.Uint64
}

// Stats returns the counters; it is cheap.
func (m *Manager) Stats() Stats {
	c := &m.stats
	return Stats{
		Records: c.records.Load(), Batches: c.batches.Load(), Bytes: c.bytes.Load(),
		Forwarded: c.forwarded.Load(), Served: c.served.Load(), Retries: c.retries.Load(),
		FetchedLocal: c.fetchedLocal.Load(), FetchedAway: c.fetchedAway.Load(),
		Fills: c.fills.Load(), FilledIn: c.filledIn.Load(), FilledOut: c.filledOut.Load(),
		Moved: c.moved.Load(), MovesCancelled: c.movesCancelled.Load(), HandedBack: c.handedBack.Load(),
		Verified: c.verified.Load(), Repaired: c.repaired.Load(), Damages: c.damages.Load(),
		ReclaimedDirs: c.reclaimedDirs.Load(), ReclaimedBytes: c.reclaimedBytes.Load(),
		Removed: c.removed.Load(), Restored: c.restored.Load(),
	}
}
