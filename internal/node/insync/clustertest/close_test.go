//go:build integration

package clustertest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A closer closes a producer, or its node.
type closer func(*stele.Node, *stele.Producer, context.Context) error

var closers = map[string]closer{
	"Producer.Close": func(_ *stele.Node, p *stele.Producer, ctx context.Context) error { return p.Close(ctx) },
	"Node.Close":     func(n *stele.Node, _ *stele.Producer, ctx context.Context) error { return n.Close(ctx) },
}

// pending returns a producer of node that holds n records for the topic "orders".
func pending(f *feature.Fixture, node *stele.Node, n int) *stele.Producer {
	p, err := node.NewProducer(stele.ProducerConfig{MaxBatchBytes: 1 << 10})
	require.NoError(f, err)
	for range n {
		p.ProduceAsync(f.Ctx, "orders", stele.Record{Value: []byte("paid")}, nil)
	}
	return p
}

// stranded returns a client with a producer that cannot deliver its 100 records.
func stranded(f *feature.Fixture) (*stele.Node, *stele.Producer) {
	f.Create("orders", stele.TopicConfig{Partitions: 1})
	client := f.Connect()
	p := pending(f, client, 1)
	require.NoError(f, p.Flush(f.Ctx))

	f.CutClient(client)
	for range 100 {
		p.ProduceAsync(f.Ctx, "orders", stele.Record{}, nil)
	}
	return client, p
}

func TestCloseDeliversAfterASignal(t *testing.T) {
	for name, end := range closers {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 3, func(f *feature.Fixture) {
				f.Create("orders", stele.TopicConfig{Partitions: 1})
				p := pending(f, f.Node(1), 1000)

				require.NoError(f, end(f.Node(1), p, signaled(f.Context())))
				require.Equal(f, 1000, len(f.Read("orders")))
			})
		})
	}
}

func TestCloseReportsOnceWhatItCannotDeliver(t *testing.T) {
	for name, end := range closers {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 1, func(f *feature.Fixture) {
				client, p := stranded(f)

				began := time.Now()
				err := end(client, p, signaled(f.Context()))
				require.ErrorContains(f, err, " 100 record(s)")
				require.Equal(f, stele.OutcomeUnknown, stele.OutcomeOf(err))
				require.InDelta(f, 5*time.Second, time.Since(began), float64(100*time.Millisecond))

				require.NoError(f, end(client, p, f.Ctx))
				require.NoError(f, client.Shutdown(f.Ctx))
			})
		})
	}
}

// Property: L4
func TestCloseStopsDeliveringWhenItsCallerDoes(t *testing.T) {
	const limit = time.Second
	limits := map[string]func(*feature.Fixture) context.Context{
		"a deadline after a signal": func(f *feature.Fixture) context.Context { return signaled(f.Within(limit)) },
		"a second signal": func(f *feature.Fixture) context.Context {
			ctx, cancel := context.WithCancel(f.Ctx)
			time.AfterFunc(limit, cancel)
			return ctx
		},
	}

	for name, end := range closers {
		for how, limited := range limits {
			t.Run(name+"/"+how, func(t *testing.T) {
				feature.Run(t, 1, func(f *feature.Fixture) {
					client, p := stranded(f)

					began := time.Now()
					require.ErrorContains(f, end(client, p, limited(f)), " 100 record(s)")
					require.Less(f, time.Since(began), limit+100*time.Millisecond)
				})
			})
		}
	}
}

func TestAbortDeliversNothing(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		client, p := stranded(f)
		virtual.Sleep(time.Millisecond)

		began := time.Now()
		client.Abort()
		require.NoError(f, client.Close(f.Ctx))
		require.Less(f, time.Since(began), 100*time.Millisecond)
		require.ErrorIs(f, p.Close(f.Ctx), stele.ErrClosed)
	})
}
