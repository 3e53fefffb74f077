package kv_test

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/transport"
)

const (
	largeKeys = 10_000 // from which a member batches its reads
	callers   = 400    // a member batches those beyond 128, and one test divides them between two members
)

func numbered(i int) string { return fmt.Sprintf("%05d", i) }

// withKeys calls test with a store on node 0, whose keys are on disk. Each key is its own value.
func withKeys(t *testing.T, keys int, test func(*testing.T, *testcluster.Cluster, user)) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(10 * time.Second) // for the cluster version
		s := open(c.T, c.Node(0), kv.Config{})

		var puts []kv.Op
		for i := range keys {
			puts = append(puts, kv.Put(numbered(i), []byte(numbered(i))))
		}
		for ops := range slices.Chunk(puts, kv.MaxOps) {
			s.commit(ops...)
		}

		// A restart empties the memtable and the cache.
		c.Close(0)
		c.Start(0)
		c.WaitReady()
		c.Eventually(func() bool { return statusOf(c.Node(0)).Serving }, "the local copy serves")
		s = open(c.T, c.Node(0), kv.Config{})

		// Calls overlap only if they take time.
		c.Net.SetFaults(transport.Faults{MinLatency: time.Millisecond, MaxLatency: 3 * time.Millisecond})
		c.Sleep(time.Second)
		test(c.T, c, s)
	})
}

// together calls f concurrently, once for each caller.
func together(f func(caller int)) {
	var all sync.WaitGroup
	for caller := range callers {
		all.Go(func() { f(caller) })
	}
	all.Wait()
}

// mustGet reads a key that withKeys has written.
func (u user) mustGet(ctx context.Context, i int) {
	e, err := u.Get(ctx, numbered(i))
	assert.NoError(u.t, err)
	assert.Equal(u.t, numbered(i), string(e.Value))
}

func isTableRead(op simfs.Op) bool {
	return op.Kind == simfs.OpRead && strings.HasSuffix(op.Path, ".sst")
}

func TestAMemberBatchesTheGetsOfOnlyALargeStore(t *testing.T) {
	for _, keys := range []int{largeKeys - 1, largeKeys} {
		withKeys(t, keys, func(t *testing.T, c *testcluster.Cluster, s user) {
			var batched, single atomic.Int64
			c.Member(0).FS.SetHook(func(op simfs.Op) error {
				switch {
				case !isTableRead(op):
				case strings.Contains(string(debug.Stack()), "kvstate.readKeys"):
					batched.Add(1)
				default:
					single.Add(1)
				}
				return nil
			})

			s.mustGet(s.ctx, 150)
			require.Positive(t, single.Load())
			require.Zero(t, batched.Load(), "one caller")

			var few sync.WaitGroup
			for caller := range 32 {
				few.Go(func() { s.mustGet(s.ctx, caller*300+30) })
			}
			few.Wait()
			require.Zero(t, batched.Load(), "a few dozen callers")

			together(func(caller int) { s.mustGet(s.ctx, caller*(largeKeys/callers)) })
			require.Equal(t, keys == largeKeys, batched.Load() > 0)
		})
	}
}

func TestBatchedGetsOfAMemberSeeEarlierWritesAndExpiries(t *testing.T) {
	withKeys(t, largeKeys, func(t *testing.T, c *testcluster.Cluster, s user) {
		readers := []user{open(t, c.Node(1), kv.Config{}), open(t, c.Node(2), kv.Config{})}

		together(func(caller int) {
			for round := range 4 {
				want := kv.Entry{Key: numbered(caller), Value: []byte(fmt.Sprint(round))}
				var err error
				want.Revision, err = s.Put(s.ctx, want.Key, want.Value)
				assert.NoError(t, err)

				got, err := readers[caller%2].Get(s.ctx, want.Key)
				assert.NoError(t, err)
				assert.Equal(t, want, got)
			}
		})

		s.commit(kv.Put("brief", nil).WithTTL(5 * time.Second))
		want, err := s.Get(s.ctx, "brief")
		require.NoError(t, err)
		together(func(int) {
			got, err := s.Get(s.ctx, "brief")
			assert.NoError(t, err)
			assert.WithinDuration(t, want.Expires, got.Expires, 100*time.Millisecond)
		})

		c.Sleep(7 * time.Second)
		together(func(int) { assert.ErrorIs(t, errOf(s.Get(s.ctx, "brief")), kv.ErrNotFound) })
	})
}

// prompt is more than a few reads take.
const prompt = 50 * time.Millisecond

// beside starts odd among calls of Get that have a timeout. It returns how long those took, and adds odd to running.
func (u user) beside(timeout time.Duration, running *sync.WaitGroup, odd func()) time.Duration {
	began := time.Now()
	together(func(caller int) {
		if caller%4 == 0 {
			running.Go(odd)
		}

		ctx, cancel := context.WithTimeout(u.ctx, timeout)
		defer cancel()
		u.mustGet(ctx, caller)
	})
	return time.Since(began)
}

func TestAHugeOrCanceledGetOfAMemberDelaysNoOther(t *testing.T) {
	withKeys(t, largeKeys, func(t *testing.T, c *testcluster.Cluster, s user) {
		var odd sync.WaitGroup
		defer odd.Wait()

		require.Less(t, s.beside(time.Second, &odd, func() {
			ctx, cancel := context.WithCancel(s.ctx)
			time.AfterFunc(time.Microsecond, cancel)
			assert.ErrorIs(t, errOf(s.Get(ctx, numbered(0))), context.Canceled)
		}), prompt)

		const hugeBytes = 200 << 10 // more than a batch may hold
		s.put("huge", strings.Repeat("x", hugeBytes))
		require.Less(t, s.beside(time.Second, &odd, func() {
			e, err := s.Get(s.ctx, "huge")
			assert.NoError(t, err)
			assert.Len(t, e.Value, hugeBytes)
		}), prompt)
	})
}

func TestAGetThatHangsOnTheDiskFailsNoOther(t *testing.T) {
	withKeys(t, largeKeys, func(t *testing.T, c *testcluster.Cluster, s user) {
		var odd sync.WaitGroup
		defer odd.Wait()

		// Only the odd key needs the disk.
		s.beside(time.Second, &odd, func() {})
		resume := make(chan struct{})
		defer close(resume)
		c.Member(0).FS.SetHook(func(op simfs.Op) error {
			if isTableRead(op) {
				<-resume
			}
			return nil
		})
		hang := func() { s.mustGet(s.ctx, largeKeys/2) }

		require.Less(t, s.beside(prompt, &odd, hang), prompt, "calls with little time join no batch")
		require.InDelta(t, 250*time.Millisecond, s.beside(time.Second, &odd, hang), float64(prompt), "the timeout of a batch")
		require.Less(t, s.beside(time.Second, &odd, hang), prompt, "batching pauses")
	})
}

func TestBatchedGetsEndWithTheStoreOrTheNode(t *testing.T) {
	withKeys(t, largeKeys, func(t *testing.T, c *testcluster.Cluster, s user) {
		readUntil := func(s user, want error, event func()) {
			var readers sync.WaitGroup
			defer readers.Wait()
			readers.Go(func() {
				together(func(caller int) {
					for {
						e, err := s.Get(s.ctx, numbered(caller))
						if err != nil {
							assert.ErrorIs(t, err, want)
							return
						}
						assert.Equal(t, numbered(caller), string(e.Value))
					}
				})
			})

			c.Sleep(20 * time.Millisecond)
			event()
		}

		readUntil(open(t, c.Node(2), kv.Config{}), stele.ErrClosed, func() { c.Close(2) })
		readUntil(s, stele.ErrTopicDeleted, func() { assert.NoError(t, c.Node(1).DeleteTopic(s.ctx, s.Topic())) })
	})
}
