package stele

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/hostcall/wrap"
	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/node/crashes"
	"github.com/stelelog/stele/internal/node/credwatch"
	"github.com/stelelog/stele/internal/node/declare"
	"github.com/stelelog/stele/internal/node/discovery"
	"github.com/stelelog/stele/internal/node/disposal"
	"github.com/stelelog/stele/internal/node/electionlog"
	"github.com/stelelog/stele/internal/node/insync"
	"github.com/stelelog/stele/internal/node/peers"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/internal/shortage"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/fanout"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/ingress"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/statehost"
	"github.com/stelelog/stele/topic/txn"
	"github.com/stelelog/stele/transport"
)

// A Node is a member of a cluster, running in this process, or a client of one; see [Open] and
// [Connect]. Its methods are safe for concurrent use.
type Node struct {
	cfg     Config
	single  bool // configured without InitialMembers and Join
	clock   clock.Clock
	log     *zap.Logger
	store   *storage.Store    // nil on a client
	client  *storage.Identity // nil on a member
	net     *peers.Network
	parts   atomic.Pointer[parts] // nil until the node is part of a cluster
	process uint64                // random ID of this run
	genesis *membership.Genesis
	disk    *diskWatch
	events  *eventLoop
	guard   *hostcall.Guard
	inSync  func() *insync.Check // starts the check at the first call
	turn    insync.Turn
	orderly atomic.Bool // Close was called

	stopping atomic.Bool // it is disposable, and was told to stop

	problems    *problem.List
	accepted    []problem.Acceptance
	progress    status.Watch
	credentials *credwatch.Watch
	surveyed    atomic.Pointer[[]problem.Problem] // the problems that the last survey derived from the members' reports
	orphaned    atomic.Pointer[[]problem.Problem] // the recurring jobs that the last survey found without a queue
	split       atomic.Pointer[MetadataSplit]     // the last split that this node found as the metadata leader

	unregisterMetrics func()

	discovery    *discovery.Source // nil on a client
	joinRequests atomic.Uint64     // join requests sent
	leaderless   leaderless
	inquiring    atomic.Pointer[string] // why a disposable member has not opened its components yet, or nil

	initialJoiner atomic.Pointer[membership.Joiner]      // used until the node is a member
	memberJoiner  atomic.Pointer[membership.Joiner]      // used by a member; nil before
	heartbeater   atomic.Pointer[membership.Heartbeater] // nil until the node is a member

	ctx     context.Context // ends when the node is closed
	cancel  context.CancelFunc
	running sync.WaitGroup // background goroutines

	closed chan struct{} // closed when shutdown is complete
	result error         // of the shutdown; set before closed is closed

	mu struct {
		sync.Mutex
		closed  bool
		failed  error         // permanent failure, if any
		changed notify.Signal // broadcast when readiness may have changed
	}
}

// parts holds the components that exist once the node is a member of a cluster. A client has nil
// for host, ingress, steward, admin, disposal and briefs.
type parts struct {
	host       *raftlog.Host
	meta       *metastore.Store
	topics     *topic.Manager
	groups     *group.Service
	states     *statehost.Service
	queues     *queue.Service
	declarer   declare.Declarer
	fanout     *fanout.Service
	txns       *txn.Service
	ingress    *ingress.Service
	steward    *membership.Steward
	admin      *membership.Orders
	disposal   *disposal.Agent
	briefs     *status.Briefs
	drainCache drainCache
	gate       drainGate

	opened      time.Time
	versionHeld atomic.Bool // the wait for a new cluster's version and zones has timed out
}

// failure returns the error that stopped the raft host or the metadata store, if any.
func (p *parts) failure() error { return errors.Join(p.hostFailure(), p.meta.Failed()) }

func (p *parts) hostFailure() error {
	if p.host == nil {
		return nil
	}
	return p.host.Failed()
}

// Open starts a node: it locks and recovers the data directory and starts listening. It does
// not wait for other nodes; see [Node.WaitReady]. ctx bounds only the call. The caller must
// stop the node with [Node.Shutdown], Close or Abort.
//
// Methods that take a context wait for the node to join its cluster and catch
// up, and for the cluster version that they need. They wait until the context
// ends, or for 30 seconds if it has no deadline, and then return ErrNotReady or
// a *ClusterVersionError.
//
// A member with Config.Disposable opens its metadata in the background, once it has asked whether it
// is still a member. If it was removed automatically, it joins as a new one.
//
// Errors include *NilContextError, *ConfigError, ErrLocked, *IdentityError, *ForeignError,
// *FormatError, *DamageError, *HistoryError and network errors. After an error, nothing is left
// running or locked, but Config.Listener and Config.Transport may still be open.
//
// A lack of file descriptors or disk space can fail a starting node, during a write of Open or a
// metadata replay of over 64 MiB. Open the node again in that case.
func Open(ctx context.Context, cfg Config) (*Node, error) {
	if err := checkContext(ctx, "Open"); err != nil {
		return nil, err
	}

	// These depend on which fields are unset, so read them before the defaults are applied.
	given := cfg
	single := cfg.single()
	growJournal := cfg.JournalBytes == 0
	growBallast := cfg.DiskReserve == 0
	cfg = cfg.withMachineDefaults(ctx).withDefaults()
	if single {
		var err error
		if cfg, err = cfg.asSingle(); err != nil {
			return nil, err
		}
	}
	if err := cfg.validate(); err != nil {
		return nil, err
	}

	cfg.Logger = cfg.Logger.With(zap.String("node", cfg.Name)) // inherited by all components
	guard := cfg.guardHostCode()
	if err := ctx.Err(); err != nil {
		return nil, raftlog.Retry(err)
	}
	cfg.warnOfMemoryLimit()
	given.warnOfIgnored(cfg.Logger)

	disk := newDiskWatch()
	store, err := storage.Open(storage.Config{
		FS:              cfg.FS,
		Dir:             cfg.Dir,
		Name:            cfg.Name,
		Cluster:         cfg.Cluster,
		JournalFileSize: cfg.JournalBytes,
		SegmentSize:     cmp.Or(cfg.SegmentBytes, defaultSegment),
		Logger:          cfg.Logger.Named("storage"),
		Reserve:         max(0, cfg.DiskReserve),
		OnFull:          disk.onFull,
		MaxOpenFiles:    cfg.MaxOpenFiles,
		LogBufferSize:   cfg.limits().LogBuffer,
		GrowJournal:     growJournal,
		GrowBallast:     growBallast,
	})
	if err != nil {
		return nil, withStartupOutcome(err)
	}

	n := &Node{
		cfg:    cfg,
		guard:  guard,
		single: single,
		clock:  clock.System(),
		log:    cfg.Logger,
		store:  store,
		disk:   disk,
		closed: make(chan struct{}),
	}
	if c := invariant.From(ctx).Clock; c != nil {
		n.clock = c
	}
	n.ctx, n.cancel = context.WithCancel(context.WithoutCancel(ctx))
	n.events = newEventLoop(n)
	n.problems = problem.NewList(cfg.Name)
	n.accepted, _ = problem.ParseAcceptances(cfg.AcceptedProblems) // they have been validated
	n.problems.SetAccepted(n.accepted)
	n.inSync = sync.OnceValue(n.startInSyncCheck)
	n.credentials = n.observeCredentials()
	n.net = n.newNetwork()
	n.discovery = n.newDiscovery()

	if err := n.start(ctx); err != nil {
		n.cancel()
		n.running.Wait()
		return nil, withStartupOutcome(errors.Join(err, store.Close()))
	}

	if err := crashes.Start(cfg.FS, store.Dir(), n.problems, clock.System().Now()); err != nil {
		n.log.Info("cannot note the start, so a crash may not be counted", zap.Error(err))
	}

	n.reportOpenPort()
	n.running.Go(func() { n.watchDisk(n.ctx) })
	n.running.Go(n.watchProblems)
	n.running.Go(func() { n.discovery.Run(n.ctx) })
	n.running.Go(n.watchDiscovery)
	n.running.Go(func() { n.credentials.Run(n.ctx, n.problems) })
	n.events.start()
	return n, nil
}

// guardHostCode wraps the callbacks and interfaces of the host program in c that runs on the node's
// goroutines. Events have their own goroutine, and FS is treated as the disk.
func (c *Config) guardHostCode() (g *hostcall.Guard) {
	g, c.Logger = hostcall.New(c.Logger)
	c.Trace = hostcall.Trace[Operation](g.Site("Trace"), c.Trace)
	c.Dialer = wrap.Dialer(g.Site("Dialer"), c.Dialer)
	c.Listener = wrap.Listener(g.Site("Listener"), c.Listener)
	c.TLS = wrap.TLS(g.Site("TLS.Load"), c.TLS)
	c.LoadSecrets = wrap.Secrets(g.Site("LoadSecrets"), c.LoadSecrets)
	c.Transport = wrap.Transport(g.Site("Transport"), c.Transport)
	c.Metrics = wrap.Registerer(g.Site("Metrics"), c.Metrics)
	return g
}

// withStartupOutcome adds an outcome to a startup error. It is Retry if a resource is temporarily
// unavailable (the directory lock, the address, disk space or file descriptors), and Refused
// otherwise.
func withStartupOutcome(err error) error {
	var network *net.OpError
	switch {
	case errors.Is(err, ErrRetry) || errors.Is(err, ErrRefused):
		return err
	case errors.Is(err, ErrLocked), errors.As(err, &network), shortage.Is(err):
		return raftlog.Retry(err)
	}

	var damage *DamageError
	if errors.As(err, &damage) {
		err = fmt.Errorf("stele: %w; the node may have lost acknowledged data: "+
			"move the directory away and start the node with an empty one, "+
			"so that it rejoins and copies the data from its peers (not possible in a single-node cluster)", err)
	}
	return raftlog.Refused(err)
}

// start starts the network. It then opens the components if the node is a member, and otherwise
// starts to bootstrap or join a cluster.
func (n *Node) start(ctx context.Context) error {
	id := n.store.Identity()
	state, err := membership.DecodeState(id.Genesis)
	if err != nil {
		return fmt.Errorf("stele: read the bootstrap state in %s: %w", n.cfg.Dir, err)
	}
	if n.net.Transport, err = n.cfg.transport(n.net.NameAt, n.noteClone); err != nil {
		return err
	}

	n.genesis = n.newGenesis(id.Nonce, state)
	if n.single && !state.Belongs() && !renewed(id) {
		if _, err := n.genesis.Run(ctx); err != nil {
			return errors.Join(err, n.net.Transport.Close())
		}
		state = n.genesis.State()
	}
	n.net.Genesis = n.genesis

	n.process = newProcessID()
	identity := transport.Identity{Cluster: n.cfg.Cluster, Name: n.cfg.Name, Process: n.process}
	if state.Belongs() || renewed(id) {
		identity = n.identity(peers.PlanTag(state))
	}
	if err := n.net.Transport.Start(identity, n.net); err != nil {
		return fmt.Errorf("stele: start the network: %w", err)
	}
	n.learnMessageLimit(ctx)
	if n.unregisterMetrics, err = n.registerMetrics(); err != nil {
		return errors.Join(err, n.net.Transport.Close())
	}

	n.running.Go(n.stopWhenFenced)
	if id.Fenced > id.Epoch {
		// An earlier run was fenced. Open succeeds, but the node only reports that failure.
		n.net.Fence(peers.Fencing{Epoch: id.Epoch, Current: id.Fenced}, "")
		n.fail(n.net.Fenced())
		return nil
	}

	if renewed(id) || (n.cfg.Disposable && id.Node != 0) {
		n.startReturn(state)
		return nil
	}
	if state.Belongs() {
		if err := n.assemble(ctx, state); err != nil {
			n.unregisterMetrics()
			return errors.Join(err, n.net.Transport.Close())
		}
		return nil
	}

	n.store.RetryShortages(n.ctx.Done())
	n.running.Go(n.bootstrapOrJoin)
	return nil
}

// newGenesis returns the node's side of the cluster bootstrap, which continues from the stored state.
func (n *Node) newGenesis(nonce raftlog.Nonce, state membership.State) *membership.Genesis {
	var caller membership.Caller = n.net
	if n.single {
		caller = localGenesis{n}
	}

	return membership.NewGenesis(membership.GenesisConfig{
		Cluster: n.cfg.bootstrapKey(),
		Name:    n.cfg.Name,
		Peers:   n.cfg.peers(),
		Nonce:   nonce,
		State:   state,
		Save:    n.saveGenesis,
		Caller:  caller,
		Clock:   n.clock,
		Logger:  n.log.Named("membership"),
		Random:  func(p []byte) { _, _ = rand.Read(p) }, // crypto/rand.Read never fails

		Addr:     n.Addr,
		Observer: n.cfg.Observer,
	})
}

// localGenesis delivers a single node's bootstrap requests to the node itself, so that Open can
// form the cluster without the network.
type localGenesis struct{ node *Node }

func (g localGenesis) CallAddr(ctx context.Context, _, _ string, req []byte) ([]byte, error) {
	return g.node.genesis.HandleCall(ctx, req)
}

// identity returns the handshake identity of a member or client.
func (n *Node) identity(planTag uint64) transport.Identity {
	id := n.ids()
	return transport.Identity{
		Cluster:   n.cfg.Cluster,
		Name:      n.cfg.Name,
		ClusterID: id.ClusterID,
		Node:      uint64(id.Node),
		Epoch:     peers.WireEpoch(id.Epoch, planTag),
		Process:   n.process,
	}
}

// bootstrapOrJoin bootstraps a cluster with the initial members, or joins an existing one.
func (n *Node) bootstrapOrJoin() { n.enter(n.joinerConfig(nil)) }

// enter makes the node a member unless it is one, and opens its components.
func (n *Node) enter(cfg membership.JoinerConfig) {
	state, err := n.becomeMember(cfg)
	if n.ctx.Err() != nil {
		return
	}

	if other := (*membership.SettingsError)(nil); errors.As(err, &other) {
		err = cmp.Or(settings{other.Want}.check(&n.cfg, "the cluster's value"), err)
	}
	if err == nil {
		n.net.Transport.SetIdentity(n.identity(peers.PlanTag(state)))
		err = n.assemble(n.ctx, state)
	}

	if errors.As(err, new(syscall.Errno)) { // its disk has failed, which is no fault of a caller
		err = raftlog.Retry(err)
	}
	n.fail(err)
	n.signalChange()
}

// fail records a permanent failure. The first one is kept.
func (n *Node) fail(err error) {
	if err == nil || n.ctx.Err() != nil {
		return
	}

	var removed *RemovedError
	if errors.As(err, &removed) { // the normal end of a decommission
		removed.Rejoinable = n.mayRenew(err)
		n.log.Info("the node was removed from the cluster", zap.String("why", removed.Reason))
	} else {
		n.log.Error("the node has failed", zap.Error(err))
	}

	n.mu.Lock()
	if n.mu.failed == nil {
		n.mu.failed = err
	}
	n.mu.Unlock()
	n.signalChange()
}

func (n *Node) signalChange() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.changed.Broadcast()
}

// saveGenesis durably stores the bootstrap state in the IDENTITY file.
func (n *Node) saveGenesis(s membership.State) error {
	id := n.store.Identity()
	id.Genesis = s.Encode()
	if s.Belongs() {
		place, ok := s.Place(n.cfg.Name, id.Nonce)
		if !ok {
			return errors.New("stele: the initial configuration does not include this data directory")
		}
		if renewed(id) {
			if err := n.prepareRejoin(id, place); err != nil {
				return err
			}
		}
		id.Node = place.Node
		id.ClusterID = place.ClusterID
		id.Epoch = place.Epoch
	}
	return n.store.SetIdentity(id)
}

// assemble opens the components of a node that is a member, and starts its background tasks.
func (n *Node) assemble(ctx context.Context, state membership.State) error {
	if err := n.cfg.checkInitialMembers(state.Adopted); err != nil {
		return err
	}

	id := n.store.Identity()
	place, _ := state.Place(n.cfg.Name, id.Nonce)
	genesis := genesisOf(state, n.cfg.Name, id.Nonce)
	stored, err := n.applySettings(place.SegmentBytes)
	if err != nil {
		return err
	}
	place.SegmentBytes = stored.segmentBytes

	members := [][]metastore.Member{genesis.Members}
	if r := state.Recovered; r != nil { // the local metadata may be empty or stale
		members = append(members, membersOf(r))
	}
	n.net.Join(place, state, members)

	p := &parts{opened: n.clock.Now(), briefs: status.NewBriefs(n.askBrief)}
	elections := electionlog.New(n.log.Named("raftlog"))
	if p.host, err = raftlog.Open(n.hostConfig(ctx, id.Node, elections.Observe)); err != nil {
		return err
	}
	if err := n.openParts(ctx, p, place, genesis); err != nil {
		return p.abandon(err)
	}

	// Storing the components makes them visible to the event loop, which needs its baseline first.
	n.progress.SetBaseline(p.meta.Topics())
	n.events.setBaseline(p.meta.Topics(), n.members(p))
	n.parts.Store(p)
	n.net.Attach(peers.Parts{Host: p.host, Meta: p.meta, Topics: p.topics, Steward: p.steward})

	n.running.Go(func() { elections.Run(n.ctx, p.meta) })
	n.running.Go(func() { n.announceZone(p.meta, id.Node) })
	n.startMemberTasks(p, place, state.Joined != nil || state.Recovered != nil)
	n.log.Info("started as a cluster member", zap.Stringer("cluster_id", place.ClusterID), zap.Stringer("id", id.Node))
	return nil
}

func (n *Node) metaDir() string { return n.cfg.FS.PathJoin(n.store.Dir(), metaName) }

// applySettings loads or creates the directory's fixed settings, and applies them to the store.
// joined is the segment size of the cluster that the node joined, or 0.
func (n *Node) applySettings(joined int64) (settings, error) {
	dir := n.metaDir()
	if err := n.store.FS().MkdirAll(dir, 0o755); err != nil {
		return settings{}, fmt.Errorf("stele: create %s: %w", dir, err)
	}

	stored, err := loadSettings(n.store.FS(), dir, &n.cfg, joined)
	if err != nil {
		return settings{}, err
	}
	if err := n.store.SetSegmentSize(stored.segmentBytes); err != nil {
		return settings{}, fmt.Errorf("stele: settings in %s: %w", dir, err)
	}
	return stored, nil
}

// openParts opens the components that build on p.host, each after those that it uses. After an
// error, the caller must call p.abandon.
func (n *Node) openParts(ctx context.Context, p *parts, place membership.Joined, genesis metastore.Genesis) (err error) {
	if p.meta, err = metastore.Open(ctx, n.metastoreConfig(p, place, genesis)); err != nil {
		return err
	}
	noNetwork := n.single && n.Addr() == localAddr
	if noNetwork && len(p.meta.Members()) != 1 {
		return &ConfigError{"Listen", "", "host:port, because the cluster in " + n.cfg.Dir + " has other members"}
	}

	n.store.RetryShortages(n.ctx.Done()) // not earlier: Open reports a shortage instead of waiting
	if p.topics, err = topic.Open(n.topicConfig(p)); err != nil {
		return err
	}
	n.openServices(p)
	if err := n.openIngress(p); err != nil {
		return err
	}

	if p.steward, err = membership.NewSteward(n.stewardConfig(p, place)); err != nil {
		return err
	}
	p.admin = &membership.Orders{ToLeader: n.toLeader(p, place), Place: place, Timeout: n.cfg.CallTimeout}
	p.disposal = n.newDisposalAgent(p, place.Node)
	p.gate.notice = cmp.Or(n.membershipInterval(), drainNotice)
	return nil
}

// abandon closes the components that were opened before err occurred. It returns err joined with their errors.
func (p *parts) abandon(err error) error {
	if p.topics != nil {
		err = errors.Join(err, p.topics.Close())
	}
	if p.host != nil {
		p.host.Abort()
	}
	if p.meta != nil {
		err = errors.Join(err, p.meta.Close())
	}
	return err
}

// hostConfig returns the configuration of the raft host. observe is the last of its step hooks.
func (n *Node) hostConfig(ctx context.Context, self NodeID, observe func(*raftlog.Core, *raftlog.Effects)) raftlog.Config {
	cfg := n.cfg.raftlog(self, n.store, n.net)
	cfg.StepHook = stepHooks(n.events.stepHook(), invariant.From(ctx).Step)
	cfg.StepHook = stepHooks(cfg.StepHook, observe)
	cfg.Clock = n.clock
	cfg.Loops = cmp.Or(invariant.From(ctx).Loops, raftLoops(runtime.GOMAXPROCS(0)))
	cfg.OnDisk = n.signalChange
	n.fitRaftMessages(&cfg)

	// The host starts before the metadata store, so these report false until all components are open.
	cfg.Removed = func(g raftlog.GroupID, r raftlog.ReplicaID) bool {
		p := n.parts.Load()
		return p != nil && p.meta.ReplicaDead(g, r)
	}
	cfg.Sleep = func() bool {
		p := n.parts.Load()
		return p != nil && p.meta.ClusterVersion() >= since.Sleep
	}
	return cfg
}

func (n *Node) metastoreConfig(p *parts, place membership.Joined, genesis metastore.Genesis) metastore.Config {
	election := time.Duration(n.cfg.ElectionTicks) * n.cfg.Tick

	return metastore.Config{
		Host:              p.host,
		FS:                n.store.FS(),
		Dir:               n.cfg.FS.PathJoin(n.metaDir(), "db"),
		Node:              n.store.Identity().Node,
		Replica:           place.Replica,
		Genesis:           genesis,
		Caller:            n.net,
		Streamer:          peers.MetaStreams{Net: n.net},
		Clock:             n.clock,
		ContactTimeout:    n.cfg.ContactTimeout,
		ProposeTimeout:    n.cfg.CallTimeout,
		BarrierTimeout:    min(max(5*time.Second, 2*election), time.Minute),
		AttemptTimeout:    min(max(2*time.Second, 2*election), 10*time.Minute),
		Logger:            n.log.Named("metastore"),
		Newest:            metastore.NewestOf(n.cfg.MaxVersion),
		Behind:            n.outdatedMembers,
		StateHashInterval: n.cfg.MetadataCheckInterval,
		OnStateSplit:      n.noteSplit,

		Avoid: func(ctx context.Context) (stopping, recent []NodeID) { return p.briefs.Avoid(ctx, p.meta.Members()) },
	}
}

func (n *Node) topicConfig(p *parts) topic.Config {
	return topic.Config{
		Meta:        p.meta,
		Host:        p.host,
		Store:       n.store,
		Node:        n.store.Identity().Node,
		Caller:      n.net,
		Streamer:    peers.TopicStreams{Net: n.net},
		Clock:       n.clock,
		Problems:    n.problems,
		Briefs:      p.briefs,
		CallTimeout: n.cfg.CallTimeout,
		Logger:      n.log.Named("topic"),
		Trace:       n.cfg.Trace,
		Propagator:  n.cfg.Propagator,
		Validate:    n.cfg.Validate,

		NoBalance:            n.cfg.NoRebalance,
		NoHandBack:           n.cfg.NoLeaderRebalance,
		TrustClock:           n.cfg.TrustClock,
		DeleteGrace:          n.cfg.DeleteGrace,
		EraseWithin:          n.cfg.EraseWithin,
		RebuildAfter:         n.cfg.RebuildAfter,
		FillBytesPerSecond:   n.cfg.CopyRate,
		MaxPendingBytes:      n.cfg.limits().Pending,
		MaxMessageBytes:      int(n.net.Limit()),
		VerifyInterval:       n.cfg.VerifyInterval,
		VerifyBytesPerSecond: n.cfg.VerifyBytesPerSecond,
		StartupSweepWait:     n.cfg.StartupSweepWait,
		SweepInterval:        n.cfg.SweepInterval,
		QuarantineGrace:      n.cfg.QuarantineGrace,
		FirstReplica:         n.firstReplica(),

		OnMove:           queued(n.events, moveChanged, n.cfg.Events.MoveChanged),
		OnDamage:         queued(n.events, damageChanged, n.cfg.Events.DamageChanged),
		OnReclaimed:      queued(n.events, reclaimed, n.cfg.Events.Reclaimed),
		OnReclaimRefused: queued(n.events, reclaimRefused, n.cfg.Events.ReclaimRefused),
		OnQuarantined:    queued(n.events, quarantined, n.cfg.Events.Quarantined),
		OnRestored:       queued(n.events, restored, n.cfg.Events.Restored),
	}
}

// openServices opens the features that run on members and clients alike.
func (n *Node) openServices(p *parts) {
	states := statehost.Config{MemoryBytes: n.cfg.MemoryBytes, SegmentBytes: cmp.Or(n.cfg.SegmentBytes, defaultSegment)}
	if n.store != nil {
		states.FS = n.store.FS()
		states.Dir = n.cfg.FS.PathJoin(n.store.Dir(), "state")
	}
	p.states = statehost.NewService(p.topics, states)

	p.queues = queue.NewService(p.topics, n.cfg.limits().QueueCache)
	p.declarer.Topics = p.topics
	p.declarer.Queues = p.queues
	p.queues.UseStores(p.states)

	p.fanout = fanout.NewService(p.topics, n.cfg.limits().Fanout)
	p.groups = group.NewService(p.topics)
	p.txns = txn.NewService(p.topics, p.groups)
}

// stepHooks returns a hook that calls a and b. Either may be nil.
func stepHooks(a, b func(*raftlog.Core, *raftlog.Effects)) func(*raftlog.Core, *raftlog.Effects) {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	return func(c *raftlog.Core, e *raftlog.Effects) {
		a(c, e)
		b(c, e)
	}
}

// ready returns the node's components, or an error if it cannot serve.
func (n *Node) ready() (*parts, error) {
	n.mu.Lock()
	closed := n.mu.closed
	failed := n.mu.failed
	n.mu.Unlock()

	switch p := n.parts.Load(); {
	case closed:
		return nil, raftlog.Retry(ErrClosed)
	case failed != nil:
		return nil, withStartupOutcome(failed)
	case p == nil:
		return nil, raftlog.Retry(fmt.Errorf("%w: %s", ErrNotReady, n.notMemberReason()))
	default:
		if cause, ok := errors.AsType[*HistoryError](p.hostFailure()); ok {
			return nil, raftlog.Refused(cause)
		}
		return p, nil
	}
}

// Close shuts the node down gracefully. It tries once to transfer each leadership, flushes
// pending writes and releases all resources. Calls in progress fail with ErrClosed. Close waits
// for a hung disk sync even after ctx ends, because the directory must stay locked until the
// sync returns.
//
// Prefer [Node.Shutdown] for a member of a cluster. Close does not check that the others can spare the
// node, and transfers no leadership if ctx has ended. A disposable member logs what it leaves behind.
//
// Close waits for host code only until ctx ends, and then returns an error that matches
// ctx.Err(). If an Events function or ProduceAsync callback is blocked, the node is closed
// regardless; both may call Close themselves. If other host code is blocked, such as the logger
// or Trace, shutdown continues in the background and the directory stays locked until that code
// returns.
//
// Close is idempotent. A later call waits again and returns the result of the
// shutdown; after Abort it does nothing.
//
// Close gives up within about 250 ms of the end of ctx. It always waits for the callbacks of ServerTLS
// and ClientTLS, for at most 100 ms for a connection, and never for Validate or the Propagator. Abort
// waits for blocked host code without a limit, except for connections.
func (n *Node) Close(ctx context.Context) error {
	if err := checkContext(ctx, "Node.Close"); err != nil {
		return err
	}

	n.orderly.Store(true)
	n.beginShutdown(func(p *parts) error { return p.host.Close(ctx) })
	if err := n.guard.Wait(ctx, n.closed); err != nil {
		return raftlog.Retry(fmt.Errorf("stele: the node is still closing: %w", err))
	}
	return errors.Join(n.result, n.awaitCallbacks(ctx))
}

// Abort stops the node like a crash, without transferring leadership or flushing. It returns
// when the node has stopped. It is idempotent, and interrupts a Close in progress.
func (n *Node) Abort() {
	abort := func(p *parts) error { p.host.Abort(); return nil }
	if p := n.parts.Load(); p != nil && p.host != nil && n.isClosed() {
		_ = abort(p) // interrupts the leadership transfers of a running Close
	}

	n.beginShutdown(abort)
	<-n.closed
	_ = n.awaitCallbacks(context.Background())
}

// awaitCallbacks waits, after shutdown, for the Events functions and ProduceAsync callbacks
// that still run. Called from an Events function, it does not wait: a ProduceAsync callback
// that also closes the node would be waiting for that function.
func (n *Node) awaitCallbacks(ctx context.Context) (err error) {
	if p := n.parts.Load(); p != nil && !n.events.inside() {
		err = p.topics.Shutdown(ctx)
	}
	return errors.Join(err, n.events.wait(ctx))
}

func (n *Node) isClosed() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.closed
}

// beginShutdown starts the shutdown, once. n.closed is closed when it is complete.
func (n *Node) beginShutdown(endHost func(*parts) error) {
	n.mu.Lock()
	first := !n.mu.closed
	n.mu.closed = true
	n.mu.Unlock()

	if first {
		go func() {
			defer close(n.closed)
			n.result = n.shutdown(endHost)
		}()
	}
}

// shutdown stops the node and releases its resources. endHost closes or aborts the raft host.
func (n *Node) shutdown(endHost func(*parts) error) error {
	// Wait for the background tasks first: bootstrapOrJoin may still be opening components.
	n.cancel()
	n.running.Wait()
	n.signalChange()
	n.unregisterMetrics()
	if n.orderly.Load() {
		n.warnOfSkippedHandOver()
	}

	var errs []error
	if p := n.parts.Load(); p != nil {
		if p.host != nil {
			errs = append(errs, endHost(p))
		}
		_ = p.topics.Shutdown(n.ctx) // n.ctx has ended, so this does not wait; awaitCallbacks does
		errs = append(errs, n.net.Close(), p.meta.Close())
	} else {
		errs = append(errs, n.net.Close())
	}

	if n.store != nil {
		if n.orderly.Load() {
			_ = crashes.Stop(n.cfg.FS, n.store.Dir()) // at worst, this stop counts as a crash
		}
		errs = append(errs, n.store.Close())
	}
	return errors.Join(errs...)
}

// Name returns the node's name.
func (n *Node) Name() string { return n.cfg.Name }

// Addr returns the address at which peers reach the node, or "local" for a single node without
// an address. A client normally has none.
func (n *Node) Addr() string { return n.net.Transport.Addr() }
