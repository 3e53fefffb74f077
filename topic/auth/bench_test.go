package auth_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/auth"
)

// BenchmarkChecks compares the produce rate of a client that has a client's credential and rules with
// that of one with a member's. Nothing hides the checks: there is no disk, no real network and no
// TLS, and each call waits for the one before.
//
// The clients take short turns in random order. A third one, also unchecked, shows the noise.
func BenchmarkChecks(b *testing.B) {
	for _, shape := range []struct{ nodes, records int }{{3, 1}, {3, 100}, {1, 1}} {
		b.Run(fmt.Sprintf("nodes=%d,records=%d", shape.nodes, shape.records), func(b *testing.B) {
			c := start(b, setup{}, shape.nodes)
			c.Allow(time.Hour)
			c.authorize(must(auth.ParseRules("worker in write")).Authorize)
			c.Create("in", stele.TopicConfig{Replicas: uint32(shape.nodes), Retention: stele.Retention{Bytes: 4 << 20}})
			records := slices.Repeat([]stele.Record{{Value: make([]byte, 100)}}, shape.records)
			var producers []*stele.Producer
			for _, user := range []string{"", "worker", ""} {
				producers = append(producers, must(c.connect(c.config(user)).NewProducer(stele.ProducerConfig{})))
			}
			const calls = 40 // enough to warm the caches
			var unchecked, checked, control []float64
			for b.Loop() {
				var took [3]float64
				for _, i := range rand.Perm(len(took)) {
					began := time.Now()
					for range calls {
						if _, err := producers[i].Produce(c.Ctx, "in", records...); err != nil {
							require.NoError(b, err)
						}
					}
					took[i] = float64(time.Since(began) / calls)
				}
				unchecked, checked, control = append(unchecked, took[0]), append(checked, took[0]/took[1]), append(control, took[0]/took[2])
			}
			median := func(all []float64) float64 { slices.Sort(all); return all[len(all)/2] }
			b.ReportMetric(median(unchecked), "ns/op")
			b.ReportMetric(100*(1-median(checked)), "%-lost")
			b.ReportMetric(100*(1-median(control)), "%-noise")
		})
	}
}
