package membership

import (
	"context"
	crand "crypto/rand"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/raftlog"
)

var (
	bootstrapSeeds = flag.Int("bootstrap.seeds", longtest.Sizes(30, 200, 2000), "seeds of TestConcurrentBootstraps")

	sampleReservation = reservation{founder: raftlog.Nonce{1}, token: [16]byte{2}}
	sampleCandidate   = candidate{
		observer: true,
		name:     "d",
		addr:     "d:1",
		nonce:    raftlog.Nonce{4},
		hash:     [32]byte{5},
		bound:    raftlog.Nonce{1},
		token:    [16]byte{2},
	}
)

// A fleet is a set of waiting nodes, whose addresses are their names. They have no raft, so nobody can join.
type fleet struct {
	t       *testing.T
	running sync.WaitGroup
	before  func(addr string, req []byte) error // if not nil, it precedes each delivery

	mu      sync.Mutex
	random  *rand.Rand
	faulty  bool // messages are lost, delayed and repeated, and writes fail
	nodes   map[string]*fleetNode
	disks   map[string]State
	created int // calls that have reported a new cluster
}

type fleetNode struct {
	*Genesis
	life  context.Context
	crash context.CancelFunc
}

var fleetNames = []string{"a", "b", "c", "d", "e", "f", "g"}

func newFleet(t *testing.T, seed uint64, size int) *fleet {
	f := &fleet{
		t:      t,
		random: rand.New(rand.NewPCG(seed, 0)),
		nodes:  map[string]*fleetNode{},
		disks:  map[string]State{},
	}
	t.Cleanup(f.running.Wait)
	for _, name := range fleetNames[:size] {
		f.restart(name, nil)
	}
	return f
}

// restart crashes a node, if it runs, and starts it from its disk.
func (f *fleet) restart(name string, change func(*GenesisConfig)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if old := f.nodes[name]; old != nil {
		old.crash()
	}

	life, crash := context.WithCancel(f.t.Context())
	cfg := GenesisConfig{
		Cluster: "shop",
		Name:    name,
		Addr:    func() string { return name },
		Nonce:   raftlog.Nonce{name[0]},
		State:   f.disks[name],
		Save:    func(s State) error { return f.save(life, name, s) },
		Caller:  f,
		Logger:  zap.NewNop(),
		Random:  func(p []byte) { _, _ = crand.Read(p) },
	}
	if change != nil {
		change(&cfg)
	}
	f.nodes[name] = &fleetNode{NewGenesis(cfg), life, crash}
}

// save may fail before or after the state is durable.
func (f *fleet) save(life context.Context, name string, s State) error {
	failed := f.fault(30)
	lost := failed && f.fault(2)

	f.mu.Lock()
	defer f.mu.Unlock()
	if life.Err() == nil && !lost {
		f.disks[name] = s
	}
	if failed {
		return errors.New("the disk failed")
	}
	return life.Err()
}

func (f *fleet) intN(n int) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.random.IntN(n)
}

func (f *fleet) fault(oneIn int) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.faulty && f.random.IntN(oneIn) == 0
}

func (f *fleet) node(name string) *fleetNode {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.nodes[name]
}

func (f *fleet) pause(limit time.Duration) { time.Sleep(limit * time.Duration(f.intN(1000)) / 1000) }

func (f *fleet) CallAddr(ctx context.Context, addr, method string, req []byte) ([]byte, error) {
	if ctx.Err() != nil || f.node(addr) == nil || method != Method {
		return nil, errNoResponse
	}
	if f.before != nil {
		if err := f.before(addr, req); err != nil {
			return nil, err
		}
	}

	if f.fault(10) {
		f.running.Go(func() {
			f.pause(5 * time.Second)
			_, _ = f.node(addr).HandleCall(ctx, req)
		})
	}
	if f.fault(3) {
		f.pause(time.Second)
	}
	if f.fault(40) {
		return nil, errNoResponse
	}

	response, err := f.node(addr).HandleCall(ctx, req)
	if f.fault(3) {
		f.pause(time.Second)
	}
	if f.fault(40) {
		return nil, errNoResponse
	}
	return response, err
}

func (f *fleet) bootstrap(name string, expect int, addrs ...string) (bool, error) {
	node := f.node(name)
	ctx, cancel := context.WithTimeout(node.life, 10*time.Second)
	defer cancel()
	created, err := node.Bootstrap(ctx, expect, func(context.Context) ([]string, error) { return addrs, nil })

	f.mu.Lock()
	defer f.mu.Unlock()
	if created {
		f.created++
	}
	return created, err
}

// founding returns the only initial configuration on the disks.
func (f *fleet) founding() (only *Founding) {
	for _, s := range f.disks {
		if s.Adopted != nil {
			require.True(f.t, only == nil || only.Equal(s.Adopted), "two clusters: %v and %v", only, s.Adopted)
			only = s.Adopted
		}
	}
	require.NotNil(f.t, only)
	return only
}

// Calls whose lists share a node create at most one cluster, whatever fails. After the faults, one more
// call succeeds, and all initial members learn of the cluster.
func TestConcurrentBootstraps(t *testing.T) {
	for seed := range uint64(*bootstrapSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { raceBootstraps(t, seed) })
		})
	}
}

func raceBootstraps(t *testing.T, seed uint64) {
	names := fleetNames[:3+seed%5]
	f := newFleet(t, seed, len(names))
	f.faulty = true
	pick := func() string { return names[f.intN(len(names))] }

	shared := pick()
	for range 2 + f.intN(4) {
		founder := pick()
		list := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name != shared && f.intN(2) == 0 })
		f.running.Go(func() {
			f.pause(3 * time.Second)
			_, _ = f.bootstrap(founder, 1, list...)
		})
	}
	for range f.intN(5) {
		f.pause(3 * time.Second)
		f.restart(pick(), nil)
	}
	f.running.Wait()

	f.faulty = false
	for _, name := range names {
		f.restart(name, nil)
	}
	_, err := f.bootstrap(pick(), len(names), names...)
	require.NoError(t, err)
	require.LessOrEqual(t, f.created, 1)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	founding := f.founding()
	for _, m := range founding.Members {
		joiner := NewJoiner(JoinerConfig{Peers: names, Caller: f, Logger: zap.NewNop()})
		state, err := Enter(ctx, f.node(m.Name).Genesis, joiner)
		require.NoError(t, err)
		require.True(t, founding.Equal(state.Adopted))
	}
}

func TestBootstrapNamesItsObstacle(t *testing.T) {
	for says, change := range map[string]func(*GenesisConfig){
		"found 2 of the 3 expected nodes (a; b)": func(c *GenesisConfig) { c.Observer = true },
		"c (c) has initial members":              func(c *GenesisConfig) { c.Peers = three },
		"another segment size":                   func(c *GenesisConfig) { c.Cluster = "other" },
		"a cluster that it has known":            func(c *GenesisConfig) { c.State.Renounced = true },
		"two nodes have the name":                func(c *GenesisConfig) { c.Name = "B" },
		"c advertises b, where b responds":       func(c *GenesisConfig) { c.Addr = func() string { return "b" } },
		"nowhere: no response":                   func(c *GenesisConfig) { c.Addr = func() string { return "nowhere" } },
		"c takes no part in Bootstrap":           func(c *GenesisConfig) { c.Addr = nil },
		"restart c with an empty directory":      func(c *GenesisConfig) { c.State.Bound = raftlog.Nonce{1} },
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFleet(t, 0, 3)
			f.restart("c", change)

			_, err := f.bootstrap("a", 3, "a", "b", "c")
			require.ErrorContains(t, err, says)
			require.ErrorIs(t, err, raftlog.ErrRetry)
			require.Empty(t, f.disks)
		})
	}
}

func TestBootstrapChangesNothingBesideAMemberWithoutAddr(t *testing.T) {
	f := newFleet(t, 0, 4)
	f.restart("d", func(c *GenesisConfig) {
		c.Addr = nil
		c.State.Joined = &Joined{Node: 4}
	})

	created, err := f.bootstrap("a", 3, "b", "c", "d", "dead")
	require.NoError(t, err)
	require.False(t, created)
	require.Empty(t, f.disks)
}

// A founder that has been reserving for a long time keeps its nodes.
func TestSlowBootstrapIsNotOvertaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 0, 3)
		f.before = func(addr string, req []byte) error {
			if q, _ := decodeReservation(req); addr == "c" && !q.founder.IsZero() {
				_, err := f.bootstrap("b", 2, "a")
				require.ErrorContains(t, err, errConcurrent.Error())
			}
			return nil
		}

		created, err := f.bootstrap("a", 3, "b", "c")
		require.NoError(t, err)
		require.True(t, created)
	})
}

func TestBootstrapChoosesUpToFiveMembers(t *testing.T) {
	for i, want := range []int{1, 2, 3, 3, 5, 5, 5} {
		f := newFleet(t, 0, i+1)
		_, err := f.bootstrap(fleetNames[i], i+1, fleetNames[:i]...)
		require.NoError(t, err)

		members := f.founding().Members
		require.Len(t, members, want)
		require.Equal(t, fleetNames[i], members[want-1].Name, "the founder is one of them")
	}
}
