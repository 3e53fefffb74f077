package group_test

import (
	"errors"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func TestOlderRecordsThatExpireUnreadAreCounted(t *testing.T) {
	// Each opens a reader, and returns a function that takes its next record.
	readers := map[string]func(*fixture, *stele.Node) func() (stele.Offset, error){
		"group": func(f *fixture, node *stele.Node) func() (stele.Offset, error) {
			return func() (stele.Offset, error) {
				c, err := node.NewConsumer(f.ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}, MaxPollRecords: 1})
				require.NoError(f.t, err)
				records, err := c.Poll(f.ctx)
				if err != nil {
					return 0, errors.Join(err, c.Close(f.ctx))
				}
				return records[0].Offset, errors.Join(c.Commit(f.ctx), c.Close(f.ctx))
			}
		},
		"topic reader": func(f *fixture, node *stele.Node) func() (stele.Offset, error) {
			r, err := node.NewTopicReader(f.ctx, stele.TopicReaderConfig{Topics: []string{"orders"}})
			require.NoError(f.t, err)
			f.t.Cleanup(func() { r.Close() })

			return func() (stele.Offset, error) {
				for record, err := range r.Records(f.ctx) {
					return record.Offset, err
				}
				return 0, errors.New("the reader has ended")
			}
		},
	}

	for name, open := range readers {
		for _, place := range []string{"member", "client"} {
			t.Run(name+" on a "+place, func(t *testing.T) {
				registry := prometheus.NewRegistry()
				run(t, 1, 1, func(t *testing.T, f *fixture) {
					expired := func() float64 { return testcluster.Series(t, registry, "stele_expired_unread_records_total")[""] }
					node := f.node()
					if place == "client" {
						node = f.Connect(func(cfg *stele.ClientConfig) { cfg.Metrics = registry })
					}

					// A read fetches one such record, so the reader is never far ahead of the application.
					f.value = make([]byte, 600<<10)
					for range 10 {
						f.write(1, 0)
					}
					f.trim(0, 1)

					next := open(f, node)
					offset, err := next()
					require.NoError(t, err)
					require.EqualValues(t, 1, offset)
					require.Zero(t, expired(), "offset 0 was gone before the reader began")

					f.trim(0, 8)
					delivered := 1
					for offset < 9 {
						offset, err = next()
						require.NoError(t, err)
						delivered++
					}
					require.Positive(t, expired())
					require.EqualValues(t, 9-delivered, expired(), "each record is delivered or counted")
				}, func(cfg *stele.Config) { cfg.Metrics = registry })
			})
		}
	}
}
