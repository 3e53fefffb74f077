package membership

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// testCluster runs the real membership code in virtual time over fake raft and metadata. All
// nodes share one state, which changes only through the leader and only while a majority of the
// voters is up.
type testCluster struct {
	t       *testing.T
	ctx     context.Context
	running sync.WaitGroup
	logs    *observer.ObservedLogs
	logger  *zap.Logger
	founded *Founding

	mu         sync.Mutex
	nodes      map[string]*testNode // by address
	cut        map[string]bool      // addresses that can call out but cannot be reached
	leader     raftlog.NodeID
	term       raftlog.Term
	changed    chan struct{}
	members    []metastore.Member
	conf       raftlog.ConfState
	version    uint64
	needs      metastore.CommandType // command type that admission requires at apply time
	departures uint64                // number of departure changes
	tombstones map[raftlog.Nonce]metastore.Tombstone
	loads      map[raftlog.NodeID]uint64
	ids        uint64
	clockOff   time.Duration // offset of the wall clock used for heartbeat timestamps
	events     []Event
	changes    int                        // number of state and configuration changes
	crash      func(nth int) bool         // called after each change; true crashes the leader
	left       map[raftlog.ReplicaID]bool // replicas removed from the configuration
}

// testNode is a node of a testCluster: its disk and its drivers.
type testNode struct {
	*testCluster
	peer     Peer
	disk     *disk
	newest   metastore.CommandType
	observer bool
	drains   func() (bool, uint64)

	genesis *Genesis
	place   Joined
	steward *Steward
	joiner  *Joiner
	end     context.CancelFunc
	ended   sync.WaitGroup
	removed error // the error that stopped its drivers

	downSince time.Time // zero while the node is up
}

// newTestCluster starts a cluster of n members named a, b, and so on, with a as the leader.
func newTestCluster(t *testing.T, n int) *testCluster {
	core, logs := observer.New(zapcore.DebugLevel)
	w := &testCluster{
		t: t, logs: logs, logger: zap.New(core), nodes: map[string]*testNode{}, cut: map[string]bool{}, changed: make(chan struct{}),
		version: 1, tombstones: map[raftlog.Nonce]metastore.Tombstone{}, loads: map[raftlog.NodeID]uint64{}, ids: 100,
		left: map[raftlog.ReplicaID]bool{},
	}
	ctx, cancel := context.WithCancel(t.Context())
	w.ctx = ctx
	w.founded = &Founding{ClusterID: raftlog.ClusterID{0xc1}, Founder: raftlog.Nonce{1}}
	for i := range n {
		name := string(rune('a' + i))
		w.founded.Members = append(w.founded.Members, FoundingMember{Name: name, Nonce: raftlog.Nonce{byte(i + 1)}, Addr: name + ":1"})
		r := raftlog.ReplicaID(i + 1)
		w.conf.Voters = append(w.conf.Voters, r)
		w.members = append(w.members, metastore.Member{Node: raftlog.NodeID(i + 1), Replica: r, Name: name, Nonce: raftlog.Nonce{byte(i + 1)}, Addr: name + ":1"})
	}
	for _, m := range w.founded.Members {
		w.start(m.Name, &disk{nonce: m.Nonce, state: State{Adopted: w.founded}.Encode()})
	}
	w.lead(1)
	t.Cleanup(func() {
		cancel()
		for _, h := range w.nodes {
			h.stop()
		}
		w.running.Wait()
	})
	return w
}

// start starts a node on disk d, as package stele does.
func (w *testCluster) start(name string, d *disk, options ...func(*testNode)) *testNode {
	h := &testNode{testCluster: w, peer: Peer{name, name + ":1"}, disk: d, newest: 21, drains: func() (bool, uint64) { return true, 0 }}
	for _, o := range options {
		o(h)
	}
	w.mu.Lock()
	if old := w.nodes[h.peer.Addr]; old != nil && old.downSince.IsZero() {
		w.mu.Unlock()
		w.t.Fatalf("%s is up", name)
	}
	w.nodes[h.peer.Addr] = h
	w.mu.Unlock()
	state, err := DecodeState(d.state)
	require.NoError(w.t, err)
	var peers []Peer
	if !h.outsider() {
		for _, m := range w.founded.Members {
			peers = append(peers, Peer{m.Name, m.Addr})
		}
	}
	h.genesis = NewGenesis(GenesisConfig{
		Cluster: "orders", Name: h.peer.Name, Peers: peers, Nonce: d.nonce, State: state,
		Save:   func(s State) error { d.state = s.Encode(); return d.fail },
		Caller: h, Logger: w.logger, Random: func(p []byte) { copy(p, d.nonce[:]) },
	})
	var addrs []string
	for _, m := range w.founded.Members {
		addrs = append(addrs, m.Addr)
	}
	h.joiner = NewJoiner(JoinerConfig{
		Name: h.peer.Name, Nonce: d.nonce, Addr: h.peer.Addr, Newest: h.newest, Observer: h.observer, Peers: addrs,
		Caller: h, Leader: h.Leader, Logger: w.logger.With(zap.String("node", name)),
	})
	ctx, cancel := context.WithCancel(w.ctx)
	h.end = cancel
	h.ended.Go(func() { h.run(ctx) })
	return h
}

// outsider reports whether the node is not an initial member.
func (h *testNode) outsider() bool {
	return !slices.ContainsFunc(h.founded.Members, func(m FoundingMember) bool { return m.Name == h.peer.Name })
}

func (h *testNode) run(ctx context.Context) {
	state, err := Enter(ctx, h.genesis, h.joiner)
	if err != nil {
		h.driverDone(err)
		return
	}
	place, ok := state.Place(h.peer.Name, h.disk.nonce)
	require.True(h.t, ok)
	steward, err := NewSteward(StewardConfig{
		Place: place, Nonce: h.disk.nonce, Newest: h.newest, Meta: h, Group: h, Caller: h, Backlog: func() (bool, uint64) { return h.drains() },
		Logger: h.logger.With(zap.String("node", h.peer.Name)), Tick: 50 * time.Millisecond,
		Random: func(p []byte) { p[0] = 1 }, OnEvent: h.onEvent,
	})
	require.NoError(h.t, err)
	h.testCluster.mu.Lock()
	h.place, h.steward = place, steward
	h.testCluster.mu.Unlock()
	says := MemberRequest{Node: place.Node, Nonce: h.disk.nonce, Addr: h.peer.Addr, Newest: h.newest}
	to := ToLeader{Self: place.Node, Leader: h.Leader, Here: steward.HandleCall, Caller: h}
	h.ended.Go(func() { h.driverDone(steward.Run(ctx)) })
	h.ended.Go(func() { h.driverDone(h.joiner.Run(ctx, state.Joined != nil)) })
	h.ended.Go(func() {
		h.driverDone(NewHeartbeater(HeartbeaterConfig{ToLeader: to, Says: says, Logger: h.logger}).Run(ctx))
	})
	if !h.observer {
		h.ended.Go(func() {
			h.driverDone(NewPromoter(PromoterConfig{
				ToLeader: to, Says: says, Replica: place.Replica, Conf: func() raftlog.ConfState { return h.Status().Conf },
				Logger: h.logger.With(zap.String("node", h.peer.Name)),
			}).Run(ctx))
		})
	}
}

// driverDone records a driver's result. The first RemovedError stops the other drivers.
func (h *testNode) driverDone(err error) {
	h.testCluster.mu.Lock()
	defer h.testCluster.mu.Unlock()
	var removed *RemovedError
	if errors.As(err, &removed) && h.removed == nil {
		h.removed = err
		h.end()
	}
}

func (h *testNode) onEvent(e Event) {
	h.testCluster.mu.Lock()
	defer h.testCluster.mu.Unlock()
	h.events = append(h.events, e)
}

// stop simulates a crash. The disk is kept.
func (h *testNode) stop() {
	h.testCluster.mu.Lock()
	if h.downSince.IsZero() {
		h.downSince = time.Now()
	}
	if h.leader == h.place.Node && h.leader != 0 {
		h.leadLocked(0)
	}
	h.testCluster.mu.Unlock()
	h.end()
	h.ended.Wait()
}

func (w *testCluster) node(name string) *testNode {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.nodes[name+":1"]
}

// lead makes node the leader. Zero means no leader.
func (w *testCluster) lead(node raftlog.NodeID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leadLocked(node)
}

func (w *testCluster) leadLocked(node raftlog.NodeID) {
	w.leader = node
	if node != 0 {
		w.term++
	}
	close(w.changed)
	w.changed = make(chan struct{})
}

// electLocked makes a running voter other than but the leader.
func (w *testCluster) electLocked(but raftlog.NodeID) {
	for _, h := range w.nodes {
		if h.downSince.IsZero() && h.place.Node != but && h.place.Node != 0 && SeatOf(w.conf, h.place.Replica) == SeatVoter && !w.cut[h.peer.Addr] {
			w.leadLocked(h.place.Node)
			return
		}
	}
	w.leadLocked(0)
}

// quorumLocked reports whether a majority of the voters is up.
func (w *testCluster) quorumLocked(conf raftlog.ConfState) bool {
	n := 0
	for _, h := range w.nodes {
		if h.downSince.IsZero() && !w.cut[h.peer.Addr] && slices.Contains(conf.Voters, h.place.Replica) {
			n++
		}
	}
	return n > len(conf.Voters)/2
}

// CallAddr and Call simulate a network with 1 ms of latency.
func (h *testNode) CallAddr(ctx context.Context, addr, method string, req []byte) ([]byte, error) {
	h.testCluster.mu.Lock()
	to := h.nodes[addr]
	silent := to == nil || !to.downSince.IsZero() || h.cut[addr]
	h.testCluster.mu.Unlock()
	if silent {
		<-ctx.Done()
		return nil, raftlog.Unknown(ctx.Err())
	}
	if err := clock.Sleep(ctx, time.Millisecond, nil); err != nil {
		return nil, raftlog.Unknown(err)
	}
	h.testCluster.mu.Lock()
	steward := to.steward
	h.testCluster.mu.Unlock()
	switch {
	case method == Method:
		return to.genesis.HandleCall(ctx, req)
	case steward == nil:
		return Unconfigured(to.disk.nonce), nil
	}
	return steward.HandleCall(ctx, method, req)
}

func (h *testNode) Call(ctx context.Context, to raftlog.NodeID, method string, req []byte) ([]byte, error) {
	h.testCluster.mu.Lock()
	addr := ""
	for _, m := range h.members {
		if m.Node == to {
			addr = m.Addr
		}
	}
	h.testCluster.mu.Unlock()
	if addr == "" {
		return nil, raftlog.Retry(errors.New("no address"))
	}
	return h.CallAddr(ctx, addr, method, req)
}

// Query helpers.

// voters and learners return sorted member names. A replica without a member record appears as
// its ID.
func (w *testCluster) voters() []string {
	return w.names(func(c raftlog.ConfState) []raftlog.ReplicaID { return c.Voters })
}
func (w *testCluster) learners() []string {
	return w.names(func(c raftlog.ConfState) []raftlog.ReplicaID { return c.Learners })
}

func (w *testCluster) names(of func(raftlog.ConfState) []raftlog.ReplicaID) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	names := map[string]bool{}
	for _, r := range of(w.conf) {
		name := fmt.Sprint(r)
		for _, m := range w.members {
			if m.Replica == r {
				name = m.Name
			}
		}
		names[name] = true
	}
	return slices.Sorted(maps.Keys(names))
}

func (w *testCluster) member(name string) (newest metastore.Member) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.members {
		if m.Name == name {
			newest = m
		}
	}
	return newest
}

// countEvents counts the events of a kind.
func (w *testCluster) countEvents(kind EventKind) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.events {
		if e.Kind == kind {
			n++
		}
	}
	return n
}

// call sends a membership request to a running node.
func (w *testCluster) call(name, method string, req []byte) Reply {
	w.t.Helper()
	b, err := w.node(name).steward.HandleCall(w.t.Context(), method, req)
	require.NoError(w.t, err)
	r, err := DecodeReply(b)
	require.NoError(w.t, err)
	return r
}

// await waits up to d of virtual time for ok to return true, and returns the time taken.
func (w *testCluster) await(d time.Duration, ok func() bool, what string) time.Duration {
	w.t.Helper()
	began := time.Now()
	if !virtual.Until(d, 100*time.Millisecond, ok) {
		w.t.Fatalf("not within %v: %s", d, what)
	}
	return time.Since(began)
}

// withCluster runs a test against a new testCluster in virtual time.
func withCluster(t *testing.T, members int, test func(t *testing.T, w *testCluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, newTestCluster(t, members)) })
}

// ready waits until the cluster can admit nodes.
func (w *testCluster) ready() {
	w.await(time.Minute, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.version == 2
	}, "version 2")
}

// The real types implement this package's interfaces.
var (
	_ Metadata = (*metastore.Store)(nil)
	_ Group    = (*raftlog.Group)(nil)
)
