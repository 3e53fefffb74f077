package auth_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/auth"
)

// BenchmarkChecks compares a client that has a client's credential and rules with one that has a
// member's, on the same node. It is the worst case for the checks: no disk, no replicas, no real
// network and no TLS. The clients take short turns, so that noise hits both.
func BenchmarkChecks(b *testing.B) {
	for _, size := range []int{1, 100} {
		b.Run(fmt.Sprint("records=", size), func(b *testing.B) {
			c := start(b, setup{}, 1)
			c.Allow(time.Hour)
			c.authorize(must(auth.ParseRules("worker in write")).Authorize)
			c.Create("in", stele.TopicConfig{Replicas: 1, Retention: stele.Retention{Bytes: 4 << 20}})
			records := slices.Repeat([]stele.Record{{Value: make([]byte, 100)}}, size)
			var producers [2]*stele.Producer
			for i, user := range []string{"", "worker"} {
				producers[i] = must(c.connect(c.config(user)).NewProducer(stele.ProducerConfig{}))
			}
			var took [2][]time.Duration
			for turn := 0; b.Loop(); turn++ {
				for _, i := range []int{turn % 2, 1 - turn%2} {
					began := time.Now()
					for range 20 {
						if _, err := producers[i].Produce(c.Ctx, "in", records...); err != nil {
							require.NoError(b, err)
						}
					}
					took[i] = append(took[i], time.Since(began)/20)
				}
			}
			median := func(all []time.Duration) float64 { slices.Sort(all); return float64(all[len(all)/2]) }
			unchecked, checked := median(took[0]), median(took[1])
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(unchecked, "unchecked-ns/call")
			b.ReportMetric(checked, "checked-ns/call")
			b.ReportMetric(100*(1-unchecked/checked), "%-of-rate-lost")
		})
	}
}
