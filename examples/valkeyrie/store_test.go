package valkeyrie_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvtools/valkeyrie"
	"github.com/kvtools/valkeyrie/store"
	"github.com/kvtools/valkeyrie/testsuite"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	adapter "github.com/stelelog/stele/examples/valkeyrie"
	"github.com/stelelog/stele/topic/topictest"
)

// A crashing store dies when it is closed, so that its locks have to expire.
type crashing struct {
	*adapter.Store
	node *stele.Node
}

func (c crashing) Close() error {
	c.node.Abort()
	return c.Store.Close()
}

// withStores runs a test in virtual time, with a store on a member and one on a client.
func withStores(t *testing.T, test func(t *testing.T, kv, other store.Store)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		open := func(node *stele.Node) *adapter.Store {
			s, err := adapter.New(t.Context(), node, "test")
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, s.Close()) })
			return s
		}
		kv, client := open(c.Node(0)), c.Connect()
		test(t, kv, crashing{open(client), client})
		time.Sleep(2 * time.Second) // for writers that the suite leaves running
		testsuite.RunCleanup(t, kv)
	})
}

func TestSuite(t *testing.T) {
	for name, run := range map[string]func(*testing.T, store.Store){
		"common": testsuite.RunTestCommon, "atomic": testsuite.RunTestAtomic, "watch": testsuite.RunTestWatch,
		"lock": testsuite.RunTestLock, "list lock": testsuite.RunTestListLock,
	} {
		t.Run(name, func(t *testing.T) { withStores(t, func(t *testing.T, kv, _ store.Store) { run(t, kv) }) })
	}
	t.Run("lock TTL", func(t *testing.T) { withStores(t, testsuite.RunTestLockTTL) })
	t.Run("TTL", func(t *testing.T) { withStores(t, testsuite.RunTestTTL) })
}

func TestValuesLiveAsLongAsTheirWriter(t *testing.T) {
	withStores(t, func(t *testing.T, kv, other store.Store) {
		ctx := t.Context()
		require.NoError(t, other.Put(ctx, "d/alive", nil, &store.WriteOptions{TTL: 3 * time.Second, KeepAlive: true}))
		lock, err := other.NewLock(ctx, "d/lock", &store.LockOptions{TTL: 3 * time.Second, DeleteOnUnlock: true})
		require.NoError(t, err)
		lost, err := lock.Lock(ctx)
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		pairs, err := kv.List(ctx, "d", nil)
		require.NoError(t, err)
		require.Len(t, pairs, 2)
		require.NoError(t, other.Close())
		<-lost
		time.Sleep(15 * time.Second)
		_, err = kv.List(ctx, "d", nil)
		require.Equal(t, store.ErrKeyNotFound, err)
	})
}

func TestNewStoreConnects(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	addr := listener.Addr().String()
	node, err := stele.Open(ctx, stele.Config{
		Name: "a", Dir: t.TempDir(), Listener: listener, InitialMembers: []stele.Peer{{Name: "a", Addr: addr}},
		JournalBytes: 4 << 20, DiskReserve: 4 << 20,
	})
	require.NoError(t, err)
	defer node.Close(ctx)
	_, err = adapter.New(ctx, node, "valkeyrie")
	require.NoError(t, err)

	kv, err := valkeyrie.NewStore(ctx, adapter.StoreName, []string{addr}, nil)
	require.NoError(t, err)
	testsuite.RunTestAtomic(t, kv)
	require.NoError(t, kv.Close())
	_, err = valkeyrie.NewStore(ctx, adapter.StoreName, []string{addr}, "options")
	require.ErrorAs(t, err, new(*store.InvalidConfigurationError))
}
