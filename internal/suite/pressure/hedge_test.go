//go:build integration

package pressure

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// headStart is how long a read with time to spare waits for one replica alone.
const headStart = 500 * time.Millisecond

func TestASilentReplicaCostsEachReadOneHeadStart(t *testing.T) {
	longtest.Skip(t)

	for _, silent := range []int{1, 2} {
		t.Run(fmt.Sprint(silent, " silent"), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, 1, smallestMemory)
				store := c.fillStore("values", 1, 100)
				get := func() {
					_, _, err := store.GetMany(c.Ctx, keyOf(0)) // unlike Get, it shares no request
					assert.NoError(t, err)
				}
				time.Sleep(5 * time.Second) // until all replicas serve
				get()

				// The client may prefer any replica, so each is cut off in turn.
				var slowest time.Duration
				for node := range c.Len() {
					for i := range silent {
						c.CutClient(c.Current(), (node+i)%c.Len())
					}
					slowest = max(slowest, together(1500, get))
					c.Heal()
				}

				t.Logf("the slowest read took %v", slowest)
				assert.GreaterOrEqual(t, slowest, headStart)
				assert.Less(t, slowest, time.Duration(silent)*headStart+20*time.Millisecond)
			})
		})
	}
}

// together runs calls concurrently, and returns how long the slowest took.
func together(calls int, call func()) time.Duration {
	began := time.Now()
	var running sync.WaitGroup
	for range calls {
		running.Go(call)
	}
	running.Wait()
	return time.Since(began)
}
