//go:build integration

package drills

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/kv"
)

var disposalDrills = []drill{{
	code: "stop_waiting", subject: stele.ProblemSubject{Node: "node-2"}, detail: "add a node",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3, func(cfg *stele.Config) { cfg.Disposable = true })
		stopping := f.Node(2)
		stopped := make(chan error, 1)
		go func() { stopped <- stopping.WaitToStop(f.Ctx) }()
		return f.Node(0), func() {
			f.Add()
			require.NoError(t, <-stopped)
		}
	},
}, {
	code: "stop_waiting", subject: stele.ProblemSubject{Node: "node-2"}, detail: "it waits for node-1",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3)
		f.Kill(1)
		stopping := f.Node(2)
		stopped := make(chan error, 1)
		go func() { stopped <- stopping.WaitToStop(t.Context()) }()
		return f.Node(0), func() {
			f.Restart(1)
			require.NoError(t, <-stopped)
		}
	},
}, {
	// The halts of disposable nodes are caused and ended in package fleet.
	code: "rollout_halted", subject: stele.ProblemSubject{Node: "node-2"}, detail: "has failed on node-2",
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startSimulated(t, 3, func(*stele.Config) {})
		c.Member(2).FS.SetHook(func(op simfs.Op) error {
			if strings.Contains(op.Path, "/state/") {
				return errors.New("a bad release")
			}
			return nil
		})
		on := feature.On(t, c.Node(0))
		on.OK(kv.Open(t.Context(), c.Node(0), "keys", kv.Config{}))
		c.Sleep(5 * time.Second)
		require.Error(t, c.Node(2).WaitInSync(on.Within(time.Second)))

		return c.Node(0), func() {
			c.Close(2)
			c.Member(2).FS.SetHook(nil)
			c.Start(2)
			require.NoError(t, c.Node(2).WaitInSync(t.Context()))
		}
	},
}, {
	code: "partitions_endangered", subject: stele.ProblemSubject{Topic: "orders"}, detail: "They depend on node-1, node-2.",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3, func(cfg *stele.Config) { cfg.Disposable = true })
		f.Create("orders", stele.TopicConfig{})
		f.Node(1).Internals().AnnounceStop()
		f.Node(2).Internals().AnnounceStop()
		return f.Node(0), func() { f.Add() }
	},
}, {
	code: "no_room_for_copies", detail: "MiB to node-3",
	cause: func(t *testing.T) (*stele.Node, func()) {
		const reserve = 8 << 20
		c := startSimulated(t, 4, func(cfg *stele.Config) {
			cfg.Disposable = true
			cfg.DiskReserve = reserve
		})
		c.Fill(3, reserve*9/10-c.Node(3).Status().Disk.Ballast)
		c.Sleep(10 * time.Second)

		feature.On(t, c.Node(0)).Create("orders", stele.TopicConfig{})
		c.Kill(2)
		return c.Node(0), func() { c.Fill(3, 2*reserve) }
	},
}, {
	code: "store_unavailable", subject: stele.ProblemSubject{Topic: "_stele.kv.keys"}, detail: "It is loading on node-0.",
	cause: stallStore,
}, {
	code: "in_sync_stalled", detail: "still loading the store", longer: 10 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		node, finish := stallStore(t)
		require.Error(t, node.WaitInSync(feature.On(t, node).Within(time.Second)))
		return node, finish
	},
}, {
	code: "disposal_pending", subject: stele.ProblemSubject{Node: "node-0"}, detail: "accepted earlier",
	cause: func(t *testing.T) (*stele.Node, func()) { // it becomes disposable before it can deliver what it has accepted
		disposable := false
		f := feature.Start(t, 3, func(cfg *stele.Config) {
			cfg.NoRebalance = true
			cfg.Disposable = disposable && cfg.Name == "node-0"
		})
		f.Create("t", stele.TopicConfig{Partitions: 3, Replicas: 1})
		partition := ledBy(f, "t", 1)
		f.Kill(1)
		f.OK(f.Node(0).AcceptTo(f.Ctx, "t", partition, feature.Words("a")...))

		f.Stop(0)
		disposable = true
		f.Restart(0)
		return f.Node(0), func() { f.Restart(1) }
	},
}, {
	code: "zone_indispensable", detail: "zone a has 2 of the 4 votes", skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		zones := map[string]string{"node-0": "a", "node-1": "b", "node-2": "c", "node-3": "a", "node-4": "b"}
		f := feature.Start(t, 4, func(cfg *stele.Config) { cfg.Zone = zones[cfg.Name] })
		return f.Node(0), func() { f.Add() }
	},
}}

// stallStore starts a node whose store does not load until finish is called.
func stallStore(t *testing.T) (node *stele.Node, finish func()) {
	loading, finish := context.WithCancel(t.Context())
	c := startSimulated(t, 1, func(cfg *stele.Config) { cfg.DiskStallTimeout = time.Hour }) // so that it stays ready
	c.Member(0).FS.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpMkdir && strings.Contains(op.Path, "/state/") {
			<-loading.Done()
		}
		return nil
	})

	_, err := kv.Open(t.Context(), c.Node(0), "keys", kv.Config{})
	require.NoError(t, err)
	return c.Node(0), finish
}
