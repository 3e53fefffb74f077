//go:build integration

package drills

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/kv"
)

var storeDrills = []drill{{
	code:    "store_congested",
	subject: stele.ProblemSubject{Node: "node-0"},
	cause:   slowTables,
}, {
	code:    "expiry_late",
	subject: stele.ProblemSubject{Node: "node-0", Topic: "_stele.kv.keys"},
	cause: func(t *testing.T) (*stele.Node, func()) {
		// Up to cluster version 11, a full disk prevents expiry.
		f := feature.Start(t, 1, func(cfg *stele.Config) { cfg.MaxVersion = 11 })
		store, err := kv.Open(f.Ctx, f.Node(0), "keys", kv.Config{})
		require.NoError(t, err)
		f.OK(store.Commit(f.Ctx, kv.Put("key", nil).WithTTL(10*time.Second)))
		f.FillDisk(0)
		return f.Node(0), func() { f.FreeDisk(0) }
	},
}, {
	code:    "transaction_repeating",
	subject: stele.ProblemSubject{Node: "node-0", Topic: "_stele.kv.keys"},
	detail:  `"balance"`,
	lingers: 10 * time.Minute,
	cause:   slowTransaction,
}}

// slowTransaction calls another service within a transaction, during which its key changes.
func slowTransaction(t *testing.T) (*stele.Node, func()) {
	f := feature.Start(t, 1)
	store, err := kv.Open(f.Ctx, f.Node(0), "keys", kv.Config{})
	require.NoError(t, err)

	callService := func() {
		time.Sleep(600 * time.Millisecond)
		f.OK(store.Commit(f.Ctx, kv.Add("balance", 1)))
	}
	_, err = store.Modify(f.Within(5*time.Second), "balance", func(kv.Entry) (kv.Op, error) {
		callService()
		return kv.Delete("balance"), nil
	})
	require.Error(t, err)

	return f.Node(0), func() {
		callService()
		f.OK(store.Modify(f.Ctx, "balance", func(kv.Entry) (kv.Op, error) { return kv.Delete("balance"), nil }))
	}
}

// slowTables holds up the tables of a node's stores, and writes until a call fails.
func slowTables(t *testing.T) (*stele.Node, func()) {
	c := startSimulated(t, 1, func(cfg *stele.Config) { cfg.MemoryBytes = 128 << 20 })
	f := feature.On(t, c.Node(0))
	store, err := kv.Open(f.Ctx, c.Node(0), "keys", kv.Config{})
	require.NoError(t, err)

	var fast atomic.Bool
	t.Cleanup(func() { fast.Store(true) })
	c.Member(0).FS.SetHook(func(op simfs.Op) error {
		for op.Kind == simfs.OpWrite && strings.Contains(op.Path, "/state/") && strings.HasSuffix(op.Path, ".sst") && !fast.Load() {
			time.Sleep(time.Second)
		}
		return nil
	})

	value := make([]byte, 256<<10)
	for puts := 0; err == nil; puts++ {
		require.Less(t, puts, 100)
		_, err = store.Put(f.Within(time.Second), "key", value)
	}

	return c.Node(0), func() {
		fast.Store(true)
		f.OK(store.Put(t.Context(), "key", value))
	}
}
