//go:build integration

package pressure

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// unprotected lists writers that no limiter protects, and what the problem calls their bottleneck.
var unprotected = []struct {
	name   string
	writer func(*cluster) writer
	detail string
}{
	{"records", withoutDeadline(records), "partition orders/0"},
	{"keys", withoutDeadline(keys), `key-value store "keys"`},
	{"transactions", withoutDeadline(transactions), "the commit of transactions"},
	{"commits", withoutDeadline(commits), "the transactor"},
	{"a producer per request", producerPerRequest, "partition orders/0"},
}

// withoutDeadline gives a writer contexts like those of HTTP requests, which are canceled when the client gives up.
func withoutDeadline(open func(*cluster) writer) func(*cluster) writer {
	return func(c *cluster) writer {
		w := open(c)
		write := w.write
		w.write = func(ctx context.Context, id int) error {
			request, cancel := context.WithCancel(context.Background())
			defer cancel()
			defer context.AfterFunc(ctx, cancel)()
			return write(request, id)
		}
		return w
	}
}

func producerPerRequest(c *cluster) writer {
	return writer{write: func(ctx context.Context, id int) error {
		p, err := c.Current().NewProducer(stele.ProducerConfig{})
		if err != nil {
			return err
		}
		defer p.Close(ctx)

		_, err = p.Produce(ctx, orders, recordOf(id))
		return err
	}}
}

// overloadDetail returns the detail of the problem overloaded, or "" if it is not listed.
func (c *cluster) overloadDetail() string {
	problems, err := c.Current().Problems(c.Context())
	require.NoError(c, err)
	for _, p := range problems {
		if p.Code == "overloaded" {
			return p.Detail
		}
	}
	return ""
}

func forEachUnprotected(t *testing.T, test func(l *load, detail string)) {
	longtest.Skip(t)
	for _, row := range unprotected {
		for _, caller := range []string{member, client} {
			t.Run(row.name+"/"+caller, func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) {
					l := &load{cluster: start(t, caller, 1, smallestMemory)}
					l.writer = row.writer(l.cluster)
					require.NoError(t, l.write(l.Ctx, 0))

					defer l.calls.Wait()
					test(l, row.detail)
				})
			})
		}
	}
}

func TestOverloadThatIsNotShedIsListed(t *testing.T) {
	forEachUnprotected(t, requireListed)
}

func TestAcceptsThatAreAbandonedAreListed(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		l := &load{cluster: start(t, member, 1, smallestMemory)}
		l.writer = withoutDeadline(accepts)(l.cluster)

		defer l.calls.Wait()
		requireListed(l, "this node's disk")
	})
}

// requireListed checks that an overload is listed while it lasts, although no call is shed.
func requireListed(l *load, detail string) {
	const capacity = 100 // calls a second, at most
	l.limit(bottleneck{diskBytes: capacity * recordBytes})
	defer l.limit(bottleneck{})

	counts := l.offer(2*capacity, 90)
	l.Log("calls by fate:", counts)
	require.Zero(l, counts[shed])
	require.Contains(l, l.overloadDetail(), detail+" is overloaded")

	l.limit(bottleneck{})
	l.offer(5, 45)
	require.Empty(l, l.overloadDetail())
}

func TestCallsThatAreAbandonedInAnOutageAreNoOverload(t *testing.T) {
	forEachUnprotected(t, func(l *load, _ string) {
		l.Partition(0)
		if l.caller == client {
			l.CutClient(l.Current(), 0, 1, 2)
		}

		// The callers give up before an attempt times out.
		for range 900 {
			l.begin(time.Second)
			time.Sleep(100 * time.Millisecond)
		}
		require.Zero(l, l.takeCounts()[success])
		require.Empty(l, l.overloadDetail())
	})
}
