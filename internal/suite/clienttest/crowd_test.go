//go:build integration

package clienttest

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// The simulated network shows all connections as coming from one address, even those of the members.
func TestACrowdReturnsAfterItsClusterRestarts(t *testing.T) {
	longtest.Skip(t)
	const clients = 2000
	far := path{link: pipenet.Link{Delay: 150 * time.Millisecond}}
	near := path{link: pipenet.Link{Delay: time.Millisecond}}

	onWAN(t, func(t *testing.T, w *wan) {
		w.start([3]path{near, near, near})
		w.awaitInSync("start", time.Minute, w.members[:]...)
		must(w.members[0].CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 3}))

		credential := w.issue("client")
		producers := make([]*stele.Producer, clients)
		var crowd sync.WaitGroup
		for i := range producers {
			crowd.Go(func() {
				if client, err := w.connect("crowd", far, credential); assert.NoError(t, err) {
					t.Cleanup(client.Abort)
					producers[i] = must(client.NewProducer(stele.ProducerConfig{}))
				}
			})
			time.Sleep(2 * time.Millisecond)
		}
		crowd.Wait()
		require.False(t, t.Failed())

		w.abort()
		virtual.Sleep(5 * time.Second)
		w.start([3]path{near, near, near})
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		took := make([]time.Duration, clients)
		for i, producer := range producers {
			crowd.Go(func() {
				for ctx.Err() == nil && errOf(producer.Produce(ctx, "orders", record(i))) != nil {
					time.Sleep(time.Second)
				}
				took[i] = time.Since(began)
			})
		}
		w.awaitInSync("restart", 10*time.Second, w.members[:]...)
		crowd.Wait()

		t.Logf("the last client wrote after %v", slices.Max(took))
		require.Less(t, slices.Max(took), time.Minute)
	})
}
