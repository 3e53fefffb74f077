package kv_test

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/kv"
)

// usage returns the open descriptors and the resident bytes of the process.
func usage(t *testing.T) (descriptors, resident int) {
	debug.FreeOSMemory()
	open, err := os.ReadDir("/proc/self/fd")
	require.NoError(t, err)
	statm, err := os.ReadFile("/proc/self/statm")
	require.NoError(t, err)
	_, err = fmt.Sscan(string(statm), new(int), &resident)
	require.NoError(t, err)
	return len(open), resident * os.Getpagesize()
}

func TestAStorePerTenantStaysWithinTheBudgets(t *testing.T) {
	longtest.Skip(t)
	const tenants, maxOpenFiles = 2000, 256
	descriptorsBefore, residentBefore := usage(t)
	cfg := stele.Config{Dir: t.TempDir(), MaxOpenFiles: maxOpenFiles}
	run := func(write bool) {
		node, err := stele.Open(t.Context(), cfg)
		require.NoError(t, err)
		defer node.Abort()
		var calls errgroup.Group
		calls.SetLimit(32)
		for i := range tenants {
			calls.Go(func() error {
				name := fmt.Sprint("tenant-", i)
				s, err := kv.Open(t.Context(), node, name, kv.Config{})
				if err == nil && write {
					_, err = s.Put(t.Context(), "name", []byte(name))
				}
				if err != nil {
					return err
				}
				e, err := s.Get(t.Context(), "name")
				if err == nil && string(e.Value) != name {
					err = fmt.Errorf("%s has the value %q", name, e.Value)
				}
				return err
			})
		}
		require.NoError(t, calls.Wait())
		descriptors, resident := usage(t)
		t.Logf("%d descriptors, %d MiB resident, %d goroutines", descriptors-descriptorsBefore, (resident-residentBefore)>>20, runtime.NumGoroutine())
		require.Less(t, descriptors-descriptorsBefore, maxOpenFiles+maxOpenFiles/8+128+64)
		require.Less(t, resident-residentBefore, 85<<20+tenants*125<<10, "the stores' share of the default budget, and what each adds")
		require.NoError(t, node.Close(t.Context()))
	}
	run(true)
	run(false) // after a restart
}
