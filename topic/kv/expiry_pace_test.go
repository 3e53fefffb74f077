package kv_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

const slowSync = 50 * time.Millisecond

// runWithSlowSyncs calls test with a store on a slow disk, whose syncs take slowSync.
func runWithSlowSyncs(t *testing.T, test func(*feature.Fixture, *kv.Store)) {
	options := testcluster.Options{
		Nodes: 1,
		Config: func(cfg *stele.Config) {
			cfg.JournalBytes = 0 // the default, instead of the rig's tiny size
			cfg.SegmentBytes = 0
		},
	}
	testcluster.Run(t, options, func(c *testcluster.Cluster) {
		f, store := startStore(c, kv.Config{})
		disk := c.Member(0).FS
		disk.SetWatch(slowDisk())
		disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync {
				time.Sleep(slowSync)
			}
			return nil
		})
		defer disk.SetWatch(nil)
		defer disk.SetHook(nil)
		test(f, store)
	})
}

// expiring returns n puts whose keys begin with their expiry, so that a listing begins with the key that is due first.
func expiring(n, writer int, ttl time.Duration) (ops []kv.Op) {
	for i := range n {
		key := fmt.Sprintf("ttl/%d/%d/%d", time.Now().Add(ttl).UnixMilli(), writer, i)
		ops = append(ops, kv.Put(key, nil).WithTTL(ttl))
	}
	return ops
}

// firstExpiry returns when the first key of expiring is due, if any is left.
func firstExpiry(f *feature.Fixture, store *kv.Store) (_ time.Time, found bool) {
	for entry, err := range store.All(f.Ctx, "ttl/") {
		require.NoError(f, err)
		var millis int64
		f.OK(fmt.Sscanf(entry.Key, "ttl/%d/", &millis))
		return time.UnixMilli(millis), true
	}
	return time.Time{}, false
}

func TestExpiryKeepsPaceWithWriters(t *testing.T) {
	longtest.Skip(t)
	runWithSlowSyncs(t, func(f *feature.Fixture, store *kv.Store) {
		end := time.Now().Add(10 * time.Second)
		var writers sync.WaitGroup
		defer writers.Wait()
		for writer := range 16 {
			writers.Go(func() {
				for time.Now().Before(end) {
					assert.NoError(f, errOf(store.Commit(f.Ctx, expiring(100, writer, time.Second)...)))
				}
			})
		}

		var latest time.Duration
		for time.Sleep(time.Second); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
			due, found := firstExpiry(f, store)
			require.True(f, found)
			latest = max(latest, time.Since(due))
		}
		f.Logf("keys outlived their TTL by at most %v", latest)
		require.Less(f, latest, time.Second)
	})
}

func TestMassExpiryDoesNotStarveCallers(t *testing.T) {
	longtest.Skip(t)
	runWithSlowSyncs(t, func(f *feature.Fixture, store *kv.Store) {
		due := time.Now().Add(time.Minute)
		for writer := range 100 {
			f.OK(store.Commit(f.Ctx, expiring(1000, writer, time.Until(due))...))
		}
		time.Sleep(time.Until(due))

		// Applying takes no virtual time, so count the commands that a caller waits for. Each takes a revision.
		last, err := store.Put(f.Ctx, "key", nil)
		require.NoError(f, err)
		for left := true; left; _, left = firstExpiry(f, store) {
			revision, err := store.Put(f.Ctx, "key", nil)
			require.NoError(f, err)
			f.OK(store.Get(f.Ctx, "key"))

			// The expiry gets one command into each sync, and a Put waits for at most two syncs.
			require.LessOrEqual(f, int(revision-last), 1+2+1, "the Put, two expiries and a snapshot's notice")
			require.Less(f, time.Since(due), time.Minute)
			last = revision
		}
		f.Logf("100,000 keys expired in %v", time.Since(due))
	})
}
