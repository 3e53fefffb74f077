//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/transport"
)

const storeValueBytes = 64 << 10

// A storeVolume is a node with default settings on a file system of its own.
type storeVolume struct {
	*testing.T
	ctx     context.Context
	dir     string
	network *transport.Network
	node    *stele.Node
	random  *rand.ChaCha8
}

func newStoreVolume(t *testing.T, size int64) *storeVolume {
	t.Parallel()
	v := &storeVolume{
		T:       t,
		ctx:     t.Context(),
		dir:     filepath.Join(smallMount(t, size), "data"),
		network: transport.NewNetwork(1, nil),
		random:  rand.NewChaCha8([32]byte{}),
	}
	v.start()
	t.Cleanup(func() { v.node.Abort() })

	_, err := v.node.CreateTopic(v.ctx, "orders", stele.TopicConfig{Partitions: 1})
	require.NoError(t, err)
	return v
}

func (v *storeVolume) start() {
	node, err := stele.Open(v.ctx, stele.Config{
		Cluster:        "c",
		Name:           "n",
		Dir:            v.dir,
		InitialMembers: []stele.Peer{{Name: "n", Addr: "n:1"}},
		Transport:      v.network.Transport("n:1"),
	})
	require.NoError(v, err)
	v.node = node
	require.NoError(v, node.WaitReady(v.ctx))
}

func (v *storeVolume) restart() {
	require.NoError(v, v.node.Close(v.ctx))
	v.start()
}

func (v *storeVolume) connect() *stele.Node {
	client, err := stele.Connect(v.ctx, stele.ClientConfig{Cluster: "c", Addrs: []string{"n:1"}, Transport: v.network.Transport("client:1")})
	require.NoError(v, err)
	v.Cleanup(func() { client.Abort() })
	return client
}

func (v *storeVolume) keys(node *stele.Node) *kv.Store {
	store, err := kv.Open(v.ctx, node, "keys", kv.Config{})
	require.NoError(v, err)
	return store
}

// fill calls add with values that cannot be compressed, until the disk stays full. It returns their number.
func (v *storeVolume) fill(add func(key string, value []byte) error) (added int) {
	value := make([]byte, storeValueBytes)
	for failures := 0; failures < 4; {
		_, _ = v.random.Read(value) // never fails
		if err := add(fmt.Sprint("key", added), value); err != nil {
			require.ErrorAs(v, err, new(*stele.DiskFullError))
			failures++
			continue
		}
		added++
		failures = 0
	}

	v.Logf("full with %d MiB of values: %s", added*storeValueBytes>>20, v.usage())
	return added
}

func (v *storeVolume) fillKeys(ttl time.Duration) int {
	store := v.keys(v.node)
	return v.fill(func(key string, value []byte) error {
		_, err := store.Commit(v.ctx, kv.Put(key, value).WithTTL(ttl))
		return err
	})
}

func (v *storeVolume) usage() (text string) {
	for _, dir := range []string{"topics", "state", "journal", "reserve"} {
		var size int64
		_ = filepath.Walk(filepath.Join(v.dir, dir), func(_ string, info fs.FileInfo, err error) error {
			if err == nil { // otherwise the file has just been removed
				size += info.Size()
			}
			return nil
		})
		text += fmt.Sprintf("%s %d MiB; ", dir, size>>20)
	}
	return text
}

// requireWritable requires that another topic takes a record within a minute, and that the disk is not full by then.
func (v *storeVolume) requireWritable() {
	began := time.Now()
	ctx, cancel := context.WithTimeout(v.ctx, time.Minute)
	defer cancel()
	p, err := v.node.NewProducer(stele.ProducerConfig{})
	require.NoError(v, err)

	for {
		_, err = p.Produce(ctx, "orders", stele.Record{Value: []byte("order")})
		if ctx.Err() != nil || !errors.As(err, new(*stele.DiskFullError)) {
			break
		}
	}
	require.NoError(v, err, v.usage())
	v.Logf("writable after %v: %s", time.Since(began).Round(time.Second), v.usage())

	// The snapshots that follow must not fill the disk again.
	time.Sleep(time.Until(began.Add(time.Minute)))
	require.False(v, v.node.Status().Disk.Full, v.usage())
	v.Logf("after a minute: %s", v.usage())
}

// A store fills a file system, and each way to remove its data makes the node writable again. Run it alone, as root:
//
//	STELE_LONG=1 go test -tags integration -run TestAStoreFillsARealDisk -real.disk -v .
func TestAStoreFillsARealDisk(t *testing.T) {
	if !*realDisk {
		t.Skip("say -real.disk")
	}

	t.Run("DeletePrefix after a restart", func(t *testing.T) {
		v := newStoreVolume(t, 512<<20)
		added := v.fillKeys(0)
		v.restart()

		deleted, err := v.keys(v.node).DeletePrefix(v.ctx, "key")
		require.NoError(t, err)
		require.Equal(t, added, deleted)
		v.requireWritable()
	})

	t.Run("a client deletes every second key", func(t *testing.T) {
		v := newStoreVolume(t, 1<<30)
		added := v.fillKeys(0)

		store := v.keys(v.connect())
		for i := 0; i < added; i += 2 {
			require.NoError(t, store.Delete(v.ctx, fmt.Sprint("key", i)))
		}
		v.requireWritable()
	})

	t.Run("expiry", func(t *testing.T) {
		const ttl = 2 * time.Minute
		v := newStoreVolume(t, 512<<20)
		added := v.fillKeys(ttl)

		store := v.keys(v.node)
		require.Eventually(t, func() bool {
			_, err := store.Get(v.ctx, fmt.Sprint("key", added-1))
			return errors.Is(err, kv.ErrNotFound)
		}, ttl, time.Second)
		v.requireWritable()
	})

	t.Run("Cancel and Release", func(t *testing.T) {
		v := newStoreVolume(t, 512<<20)
		leases, err := lease.Open(v.ctx, v.node, "locks", lease.Config{})
		require.NoError(t, err)
		held, err := leases.Acquire(v.ctx, "lock", lease.Options{TTL: time.Hour})
		require.NoError(t, err)

		scheduler, err := schedule.Open(v.ctx, v.node, "timers", schedule.Config{})
		require.NoError(t, err)
		added := v.fill(func(id string, value []byte) error {
			return scheduler.Add(v.ctx, schedule.Item{ID: id, Topic: "orders", After: time.Hour, Record: stele.Record{Value: value}})
		})

		require.NoError(t, held.Release(v.ctx))
		for i := range added {
			canceled, err := scheduler.Cancel(v.ctx, fmt.Sprint("key", i))
			require.NoError(t, err)
			require.True(t, canceled)
		}
		v.requireWritable()
	})

	t.Run("DeleteTopic", func(t *testing.T) {
		v := newStoreVolume(t, 512<<20)
		v.fillKeys(0)

		require.NoError(t, v.node.DeleteTopic(v.ctx, v.keys(v.node).Topic()))
		v.requireWritable()
	})
}
