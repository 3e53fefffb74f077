package kv_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

func TestStoresAtRestDoNotFillTheDiskWithTheirCompactions(t *testing.T) {
	longtest.Skip(t)
	withDefaultSegments(t, 1, func(t *testing.T, c *testcluster.Cluster) {
		random := rand.NewChaCha8([32]byte{})
		value := make([]byte, 128<<10)
		for i := range 4 {
			s, err := kv.Open(t.Context(), c.Node(0), fmt.Sprint("store", i), kv.Config{HistoryBytes: 1 << 20})
			require.NoError(t, err)

			// This writes 44 MiB over 20 MiB of keys.
			for k := range 44 * 8 {
				_, _ = random.Read(value) // it does not fail
				require.NoError(t, errOf(s.Put(t.Context(), fmt.Sprint(k%160), value)))
				time.Sleep(5 * time.Millisecond)
			}
		}

		// After a restart, all stores come to rest at the same moment. The disk has room for one snapshot.
		c.Sleep(20 * time.Second)
		c.Close(0)
		c.StartAll()
		c.Sleep(30 * time.Second)
		c.Fill(0, 42<<20)

		for range 600 {
			c.Sleep(time.Second)
			require.False(t, c.Node(0).Status().Disk.Full)
		}
	})
}
