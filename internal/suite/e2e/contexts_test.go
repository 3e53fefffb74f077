//go:build integration

package e2e

import (
	"context"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic"
)

// contextCall is a public call that takes a context.
type contextCall struct {
	name  string
	waits bool // on a node that is cut off
	call  func(context.Context) error
}

func errorOf[T any](_ T, err error) error { return err }

// contextCalls prepares the calls of node 0 and cuts it off from the others.
func contextCalls(c *testcluster.Cluster) []contextCall {
	type ctx = context.Context
	c.StartAll()
	mustCreate(c, 0, "orders", 1)
	n, at := c.Node(0), stele.TopicPartition{Topic: "orders"}
	producer := func(name string) *stele.Producer {
		p, err := n.NewProducer(stele.ProducerConfig{Name: name})
		require.NoError(c.T, err)
		return p
	}
	reader := func() *stele.Reader {
		r, err := n.NewReader(c.T.Context(), at, stele.FromEnd())
		require.NoError(c.T, err)
		return r
	}
	async := func(produce func(done func(stele.Position, error))) error {
		result := make(chan error, 1)
		produce(func(_ stele.Position, err error) { result <- err })
		return <-result
	}
	c.Sleep(6 * time.Second)
	p, named, fetcher, ranger := producer(""), producer("named"), reader(), reader()
	leaving, err := n.Decommission(c.T.Context(), "node-4", stele.DecommissionOptions{})
	require.NoError(c.T, err)
	c.Isolate(0)
	c.Sleep(3 * time.Second)
	return []contextCall{
		{"WaitReady", true, n.WaitReady},
		{"CreateTopic", true, func(x ctx) error { return errorOf(n.CreateTopic(x, "new", stele.TopicConfig{})) }},
		{"DescribeTopic", true, func(x ctx) error { return errorOf(n.DescribeTopic(x, "missing")) }},
		{"ListTopics", true, func(x ctx) error { return errorOf(n.ListTopics(x)) }},
		{"DeleteTopic", true, func(x ctx) error { return n.DeleteTopic(x, "orders") }},
		{"UndeleteTopic", true, func(x ctx) error { return errorOf(n.UndeleteTopic(x, "orders")) }},
		{"SetRetention", true, func(x ctx) error { return errorOf(n.SetRetention(x, "orders", stele.Retention{Age: time.Hour})) }},
		{"NewReader", true, func(x ctx) error { return errorOf(n.NewReader(x, at, stele.FromEnd())) }},
		{"DescribeCluster", true, func(x ctx) error { return errorOf(n.DescribeCluster(x)) }},
		{"PlanDecommission", true, func(x ctx) error { return errorOf(n.PlanDecommission(x, "node-2", stele.DecommissionOptions{})) }},
		{"Decommission", true, func(x ctx) error { return errorOf(n.Decommission(x, "node-2", stele.DecommissionOptions{})) }},
		{"Decommission.Wait", true, leaving.Wait},
		{"Decommission.Cancel", true, leaving.Cancel},
		{"Promote", true, func(x ctx) error { return n.Promote(x, "node-2") }},
		{"Forget", true, func(x ctx) error { return n.Forget(x, 99) }},
		{"MoveReplica", true, func(x ctx) error { return n.MoveReplica(x, at, "node-2", "node-3") }},
		{"TransferLeadership", true, func(x ctx) error { return n.TransferLeadership(x, at, "node-2") }},
		{"TransferLeadership of metadata", true, func(x ctx) error { return n.TransferLeadership(x, stele.TopicPartition{}, "node-2") }},
		{"EndHold", true, func(x ctx) error { return n.EndHold(x, 1) }},
		{"Quarantine", false, func(x ctx) error { return errorOf(n.Quarantine(x)) }},
		{"ReadQuarantined", false, func(x ctx) error { return errorOf(n.ReadQuarantined(x, stele.QuarantineSource{Dir: "d"})) }},
		{"ReclaimQuarantined", false, func(x ctx) error { return errorOf(n.ReclaimQuarantined(x, "d")) }},
		{"RestoreQuarantined", false, func(x ctx) error {
			return errorOf(n.RestoreQuarantined(x, stele.RestoreConfig{Dirs: []string{"d"}, Topic: "restored"}))
		}},
		{"Producer.Claim", true, named.Claim},
		{"Producer.Flush", false, p.Flush},
		{"Producer.Produce", true, func(x ctx) error { return errorOf(p.Produce(x, "orders", stele.Record{})) }},
		{"Producer.ProduceTo", true, func(x ctx) error { return errorOf(p.ProduceTo(x, "orders", 0, stele.Record{})) }},
		{"Producer.ProduceAsync", true, func(x ctx) error {
			return async(func(done func(stele.Position, error)) { p.ProduceAsync(x, "orders", stele.Record{}, done) })
		}},
		{"Producer.ProduceToAsync", true, func(x ctx) error {
			return async(func(done func(stele.Position, error)) { p.ProduceToAsync(x, "orders", 0, stele.Record{}, done) })
		}},
		{"Reader.Fetch", true, func(x ctx) error { return errorOf(fetcher.Fetch(x, 1)) }},
		{"Reader.Records", true, func(x ctx) (err error) {
			for _, err = range ranger.Records(x) {
			}
			return err
		}},
	}
}

func TestCallsEndOnCancelAndClose(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 4}, func(c *testcluster.Cluster) {
		calls := contextCalls(c)
		// check runs all calls, then interrupt if it is not nil.
		check := func(ctx context.Context, when string, interrupt func(), want error) {
			results := map[string]chan error{}
			for _, call := range calls {
				// A record that the producer has accepted outlives a cancellation.
				outlives := want == context.Canceled && strings.HasSuffix(call.name, "Async")
				if (call.waits && !outlives) || interrupt == nil {
					result := make(chan error, 1)
					results[call.name] = result
					go func() { result <- call.call(ctx) }()
				}
			}
			if interrupt != nil {
				c.Sleep(330 * time.Millisecond)
				interrupt()
			}
			c.Sleep(0)
			for name, result := range results {
				select {
				case err := <-result:
					assert.ErrorIs(c.T, err, want, "%s, %s: %v", name, when, err)
				default:
					c.T.Errorf("%s, %s: still running", name, when)
				}
			}
		}
		ctx, cancel := context.WithCancel(c.T.Context())
		defer cancel()
		n := c.Node(0)
		canceled, closed := n.ReadinessChanges(ctx), n.ReadinessChanges(c.T.Context())
		check(ctx, "canceled while waiting", cancel, context.Canceled)
		check(ctx, "canceled before", nil, context.Canceled)
		for range canceled {
		}

		// With time to deliver the records, Close would outlast the timeouts of the other calls.
		noTime, release := context.WithTimeout(c.T.Context(), 0)
		defer release()
		check(c.T.Context(), "closed while waiting", func() {
			require.ErrorIs(c.T, n.Close(noTime), stele.ErrClosed, "the records have failed")
			c.Close(0)
		}, stele.ErrClosed)
		check(c.T.Context(), "closed before", nil, stele.ErrClosed)
		for range closed {
		}
		require.ErrorIs(c.T, errorOf(stele.Open(ctx, c.Config(0))), context.Canceled)
	})
}

func TestIteratorsEndOnCancelAndClose(t *testing.T) {
	type reader interface {
		Records(context.Context) iter.Seq2[topic.ReadRecord, error]
		Offset() stele.Offset
		Close()
	}
	testcluster.Run(t, testcluster.Options{Nodes: 2}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		for _, name := range []string{"orders", "deleted"} {
			mustCreate(c, 0, name, 1)
			require.NoError(t, errorOf(p.Produce(t.Context(), name, make([]stele.Record, 1000)...)))
		}
		c.Sleep(6 * time.Second)
		c.PowerLossAll()
		recoverFrom(c, 0) // deleted topics now stay in quarantine
		start := func() {
			if c.Node(0) == nil {
				c.Start(0)
				c.WaitReady()
			}
		}
		start()
		require.NoError(t, c.Node(0).DeleteTopic(t.Context(), "deleted"))
		var kept []stele.Quarantined
		c.Eventually(func() bool { kept, _ = c.Node(0).Quarantine(t.Context()); return len(kept) > 0 }, "quarantine")

		for name, open := range map[string]func() (reader, error){
			"Reader": func() (reader, error) {
				return c.Node(0).NewReader(t.Context(), stele.TopicPartition{Topic: "orders"}, stele.FromStart())
			},
			"QuarantineReader": func() (reader, error) {
				return c.Node(0).ReadQuarantined(t.Context(), stele.QuarantineSource{Dir: kept[0].Dir})
			},
		} {
			for how, want := range map[string]error{"cancel": context.Canceled, "close reader": stele.ErrClosed, "close node": stele.ErrClosed} {
				start()
				r, err := open()
				require.NoError(t, err)
				ctx, cancel := context.WithCancel(t.Context())
				interrupt := map[string]func(){"cancel": cancel, "close reader": r.Close, "close node": func() { c.Close(0) }}[how]
				yielded := 0
				for _, err = range r.Records(ctx) {
					yielded++
					if yielded == 1 {
						interrupt()
					}
				}
				assert.Equal(t, 2, yielded, "%s, %s: one record and the error", name, how)
				assert.ErrorIs(t, err, want, "%s, %s", name, how)
				assert.EqualValues(t, 1, r.Offset())
				cancel()
				r.Close()
			}
		}
	})
}
