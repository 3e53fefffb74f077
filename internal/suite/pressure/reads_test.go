//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

// Bursts of reads use half of a link's capacity. If a client fetched values twice, each burst would delay the next.
func TestConcurrentGetsFitAThinLink(t *testing.T) {
	const bitsPerSecond = 20e6

	for _, burst := range []struct{ calls, valueBytes int }{
		{40, 25_000},
		{10, 100_000},
		{10, 20_000},
		{200, 1500},
	} {
		t.Run(fmt.Sprint(burst.calls, "x", burst.valueBytes), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, 1, smallestMemory)
				store, err := kv.Open(c.Ctx, c.Current(), "keys", kv.Config{})
				require.NoError(t, err)
				_, err = store.Put(c.Ctx, "key", make([]byte, burst.valueBytes))
				require.NoError(t, err)

				c.limitLink(bitsPerSecond)
				linkTime := time.Duration(burst.calls*burst.valueBytes*8) * time.Second / bitsPerSecond

				var calls sync.WaitGroup
				for range 6 {
					for range burst.calls {
						calls.Go(func() {
							ctx, cancel := context.WithTimeout(c.Ctx, 2*time.Second)
							defer cancel()

							began := time.Now()
							_, err := store.Get(ctx, "key")
							assert.NoError(t, err)
							assert.Less(t, time.Since(began), linkTime*3/2)
						})
					}
					time.Sleep(2 * linkTime)
				}
				calls.Wait()
			})
		})
	}
}
