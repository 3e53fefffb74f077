//go:build integration

package clienttest

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/service"
)

// roundTrips returns the median duration of each kind of call on a node, in round trips.
func (r *region) roundTrips(n *stele.Node, roundTrip time.Duration) map[string]float64 {
	const calls = 7
	medians := map[string]float64{}
	measure := func(name string, call func(i int) error) {
		took := make([]time.Duration, calls)
		for i := range took {
			began := time.Now()
			require.NoError(r.t, call(i), name)
			took[i] = time.Since(began)
			time.Sleep(10 * roundTrip) // so that no call waits for the rest of another's work
		}
		slices.Sort(took)
		medians[name] = float64(took[calls/2]) / float64(roundTrip)
	}

	producer := must(n.NewProducer(stele.ProducerConfig{}))
	measure("Produce", func(i int) error { return errOf(producer.Produce(r.ctx, "jobs", record(i))) })

	queue := must(n.OpenQueue(r.ctx, "jobs", "q"))
	var jobs [calls][]stele.QueueMessage
	measure("Receive", func(i int) (err error) {
		jobs[i], err = queue.Receive(r.ctx, 1)
		return err
	})
	measure("Ack", func(i int) error { return queue.Ack(r.ctx, jobs[i]...) })

	store := must(kv.Open(r.ctx, n, "app", kv.Config{}))
	measure("Put", func(int) error { return errOf(store.Put(r.ctx, "key", nil)) })
	measure("Get", func(int) error { return errOf(store.Get(r.ctx, "key")) })

	app := must(service.Start(r.ctx, n, service.Config{}, func(context.Context, *service.Service) error { return nil }))
	measure("Transact", func(i int) error {
		return app.Transact(r.ctx, func(ctx context.Context, tx *stele.Tx) error { return tx.Produce(ctx, "orders", record(i)) })
	})
	require.NoError(r.t, app.Stop(r.ctx))
	return medians
}

func TestTheManualGivesTheRoundTripsOfCalls(t *testing.T) {
	longtest.SkipSlow(t)
	page := string(must(os.ReadFile("../../../docs/sizing.md")))
	_, section, _ := strings.Cut(page, "\n## Distance\n")
	section, _, _ = strings.Cut(section, "\n#")
	rows := regexp.MustCompile("(?m)^\\| `(\\w+)`[^|]*\\| (.+) \\| (.+) \\| (.+) \\|$").FindAllStringSubmatch(section, -1)

	inRegion(t, nearby, func(t *testing.T, r *region) {
		must(r.Node(0).CreateTopic(r.ctx, "orders", stele.TopicConfig{}))
		must(r.Node(0).CreateTopic(r.ctx, "jobs", stele.TopicConfig{}))
		must(r.Node(0).CreateQueue(r.ctx, "jobs", "q", stele.QueueConfig{}))

		var measured []map[string]float64
		for _, n := range []*stele.Node{r.Node(0), r.Node(1), r.Node(2), r.Connect()} {
			measured = append(measured, r.roundTrips(n, nearby))
			t.Log(n.Name(), measured[len(measured)-1])
		}
		require.Len(t, rows, len(measured[0]))

		for _, row := range rows {
			call := row[1]
			members := []float64{measured[0][call], measured[1][call], measured[2][call]}

			// The leader's node is the fastest member.
			for column, got := range []float64{slices.Min(members), slices.Max(members), measured[3][call]} {
				cell := strings.Fields(row[2+column]) // "2", or "2 or 3"
				assert.GreaterOrEqual(t, got, must(strconv.ParseFloat(cell[0], 64)), row[0])
				assert.LessOrEqual(t, got, must(strconv.ParseFloat(cell[len(cell)-1], 64)), row[0])
			}
		}
	})
}
