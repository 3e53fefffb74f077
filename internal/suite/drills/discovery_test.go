//go:build integration

package drills

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

var discoveryDrills = []drill{{
	code:    "cluster_not_found",
	subject: stele.ProblemSubject{Node: "a"},
	detail:  "b:1 is not in a cluster",
	cause: func(t *testing.T) (*stele.Node, func()) {
		var r registry
		r.list("a:1", "b:1")
		r.open(t, "b") // first, or a's first attempt could find no listener there
		a := r.open(t, "a")
		return a, func() { mustBootstrap(t, a) }
	},
}, {
	code:    "cluster_duplicated",
	subject: stele.ProblemSubject{Node: "a"},
	detail:  "b:1",
	cause: func(t *testing.T) (*stele.Node, func()) {
		var r registry
		r.list()
		a := mustBootstrap(t, r.open(t, "a"))
		b := mustBootstrap(t, r.open(t, "b"))
		r.list("a:1", "b:1")
		return a, func() {
			b.Abort()
			require.NoError(t, r.open(t, "b").WaitReady(t.Context()))
		}
	},
}, {
	code:    "discovery_failing",
	subject: stele.ProblemSubject{Node: "a"},
	detail:  "the registry is down",
	cause: func(t *testing.T) (*stele.Node, func()) {
		var r registry
		r.list()
		a := mustBootstrap(t, r.open(t, "a"))
		r.addrs.Store(nil)
		return a, func() { r.list("a:1") }
	},
}}

// A registry is a network with a discovery service.
type registry struct {
	network pipenet.Network
	addrs   atomic.Pointer[[]string] // nil while it is down
}

func (r *registry) list(addrs ...string) { r.addrs.Store(&addrs) }

// open starts a node on an empty disk.
func (r *registry) open(t *testing.T, name string) *stele.Node {
	return r.openAt(t, name+":1", r.config(name, simfs.New(1)))
}

func (r *registry) config(name string, disk *simfs.FS) stele.Config {
	return stele.Config{
		Name:         name,
		Dialer:       r.network.Dial,
		Dir:          "data",
		FS:           disk,
		JournalBytes: 1 << 20,
		DiskReserve:  -1,
		Discover: func(context.Context) ([]string, error) {
			if addrs := r.addrs.Load(); addrs != nil {
				return *addrs, nil
			}
			return nil, errors.New("the registry is down")
		},
	}
}

func (r *registry) openAt(t *testing.T, addr string, cfg stele.Config) *stele.Node {
	cfg.Listener = r.network.Listen(addr)
	node, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(node.Abort)
	return node
}

func mustBootstrap(t *testing.T, node *stele.Node) *stele.Node {
	created, err := node.Bootstrap(t.Context(), stele.BootstrapOptions{Expect: 1})
	require.NoError(t, err)
	require.True(t, created)
	return node
}

func TestTheFirstDayHasNoMisleadingAdvice(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var r registry
		r.list("a:1")
		a := r.open(t, "a")
		time.Sleep(10 * time.Second)
		all, err := a.Problems(t.Context())
		require.NoError(t, err)
		require.Len(t, all, 1)
		require.Equal(t, "cluster_not_found", all[0].Code)

		require.NoError(t, mustBootstrap(t, a).WaitReady(t.Context()))
		b := r.open(t, "b")
		require.True(t, virtual.Until(time.Minute, time.Millisecond, func() bool {
			at := b.Readiness()
			require.NotContains(t, at.Reason, "check that")
			return at.Code == stele.Ready
		}))
	})
}
