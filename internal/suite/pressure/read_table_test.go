//go:build integration

package pressure

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

const (
	// readLink is the rate of the client's link, in bytes per second.
	readLink = 5_000_000
	// stallTime is how long that link carries nothing, and recoveryTime how soon afterwards all must be well.
	stallTime    = 2 * time.Second
	recoveryTime = 10 * time.Second
)

// A thinNetwork is a cluster whose client has a link that a test can limit to readLink, and stall.
type thinNetwork struct {
	*cluster
	limit, stall func()
	// inTime is the percentage of small calls that must succeed while readers catch up.
	inTime int
}

// A networkKind is one way to connect the client.
type networkKind struct {
	name  string
	start func(*testing.T) thinNetwork
}

var (
	tcp          = networkKind{"tcp", overTCP}
	ownTransport = networkKind{"own transport", overOneQueue}
	networkKinds = []networkKind{tcp, ownTransport}
)

// overTCP shares the link evenly among the connections.
func overTCP(t *testing.T) thinNetwork {
	c := start(t, client, 1, smallestMemory)
	return thinNetwork{
		cluster: c,
		limit:   func() { c.limitLink(8 * readLink) },
		stall:   func() { c.network.Stall(client, stallTime) },
		inTime:  95,
	}
}

// overOneQueue gives the client a host's transport of the least helpful kind.
func overOneQueue(t *testing.T) thinNetwork {
	queue := &oneQueue{link: clock.Pacer{Rate: readLink}}
	return thinNetwork{
		cluster: startOn(t, queue),
		limit:   func() {},
		stall:   queue.stall,
		inTime:  75, // a Put takes two round trips, each behind a large response or two from every member
	}
}

// startOn starts a cluster whose caller is a client that uses queue.
func startOn(t *testing.T, queue *oneQueue) *cluster {
	c := &cluster{
		Fixture: feature.On(t, nil),
		caller:  client,
	}
	c.Cluster = topictest.StartOn(t, 3, func(name, addr string) transport.Transport {
		if name != client {
			return c.newTransport(name, addr)
		}
		queue.Transport = c.newTransport(name, addr)
		return queue
	}, func(cfg *stele.Config) {
		cfg.Tick = 0
		cfg.JournalBytes = 0
		cfg.SegmentBytes = 0
		cfg.MemoryBytes = smallestMemory
		cfg.Logger = zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))
	})

	c.Create(orders, stele.TopicConfig{})
	c.Use(c.Connect())
	return c
}

// oneQueue delivers the responses of all peers in order of arrival, even if their callers have gone.
type oneQueue struct {
	transport.Transport
	link  clock.Pacer
	delay atomic.Int64 // the nanoseconds that each response takes on top of its time on the link
	// jitter is the most that a response takes on top of that, at random.
	jitter time.Duration
	// bucket is the size of a token bucket, as the time that the link takes to fill it.
	bucket time.Duration
	// apart gives each response a link of its own, with the same rate.
	apart bool
}

func (q *oneQueue) stall() { q.link.Due(time.Now(), int(readLink*stallTime.Seconds())) }

func (q *oneQueue) Call(ctx context.Context, to, method string, request []byte) ([]byte, error) {
	response, err := q.Transport.Call(withoutValues{ctx}, to, method, request)
	if err != nil {
		return nil, err
	}

	link := &q.link
	if q.apart {
		link = &clock.Pacer{Rate: link.Rate}
	}

	wait := max(link.Due(time.Now(), len(response))-q.bucket, 0) + time.Duration(q.delay.Load()) + rand.N(q.jitter+1)
	if clock.Sleep(ctx, wait, nil) != nil {
		return nil, errors.Join(transport.ErrInterrupted, ctx.Err())
	}
	return response, nil
}

// withoutValues hides from the transport below what a host's transport would not understand.
type withoutValues struct{ context.Context }

func (withoutValues) Value(any) any { return nil }

// readsOfEveryChange lists the beginnings of the names of the cells that run without the long suite.
var readsOfEveryChange = []string{
	"TestEveryWayToCatchUpOnAThinLink/readers/own_transport",
	"TestGetsOnAThinLink/50000_bytes_in_2s/", // no other test notices if the reads of a store are hedged without a budget
}

func runReadCell(t *testing.T, name string, kinds []networkKind, test func(thinNetwork)) {
	for _, kind := range kinds {
		t.Run(name+"/"+kind.name, func(t *testing.T) {
			longtest.SkipSlow(t)
			if !slices.ContainsFunc(readsOfEveryChange, func(prefix string) bool { return strings.HasPrefix(t.Name(), prefix) }) {
				longtest.Skip(t)
			}
			virtual.Test(t, func(t *testing.T) { test(kind.start(t)) })
		})
	}
}

func TestEveryWayToCatchUpOnAThinLink(t *testing.T) {
	for _, way := range []struct {
		name  string
		open  func(*cluster) reader
		kinds []networkKind
		use   int // the least percentage of the link
	}{
		{"readers", partitionReaders(1_000_000, 1<<20), networkKinds, 80},
		{"large fetches", partitionReaders(itemBytes, 4<<20), networkKinds, 80},
		{"groups", groups, networkKinds, 80},
		{"queues", queues, networkKinds, 70}, // a worker drops a slow lease if another partition is much faster
		{"lists", lists, networkKinds, 80},
		{"watches", watches, networkKinds, 80},
	} {
		runReadCell(t, way.name, way.kinds, func(n thinNetwork) { n.catchUp(way.open(n.cluster), way.use) })
	}
}

// catchUp lets readers fill the link, before and after a stall.
func (n thinNetwork) catchUp(read reader, use int) {
	const seconds = 15
	call := n.smallCalls()
	checkBystanders := n.watchBystanders()

	n.limit()
	small := n.startCalls(20, deadline, call)
	defer small.stop()
	all := n.startReaders(read)
	defer all.stop()

	measure := func(when string, leastUse int) {
		small.take()
		all.take()
		time.Sleep(seconds * time.Second)

		total, least := all.take()
		used := int(100 * total / (seconds * readLink))
		succeeded := small.take()
		n.Logf("%s: the readers use %d%% of the link, the slowest gets %d%% of its share, and %d%% of small calls succeed",
			when, used, 100*least*readers/max(total, 1), succeeded)
		assert.GreaterOrEqual(n, used, leastUse, "use of the link %s", when)
		assert.Positive(n, least, "a reader starves %s", when)
		assert.GreaterOrEqual(n, succeeded, n.inTime, "small calls %s", when)
	}

	// Until a slow response has shown that the link is full, pages and jobs are also requested elsewhere.
	measure("from the start", use-10)
	n.stall()
	time.Sleep(stallTime + recoveryTime)
	measure("after a stall", use)
	checkBystanders()
}

func TestGetsOnAThinLink(t *testing.T) {
	for _, get := range []struct {
		valueBytes int
		timeout    time.Duration
	}{
		{10_000, deadline},
		{itemBytes, deadline},
		{itemBytes, 400 * time.Millisecond},
		{itemBytes, 10 * time.Second},
		{500_000, deadline},
	} {
		name := fmt.Sprint(get.valueBytes, " bytes in ", get.timeout)
		runReadCell(t, name, networkKinds, func(n thinNetwork) { n.offerGets(get.valueBytes, get.timeout) })
	}
}

// offerGets stalls the link under a load that fits it, and then raises the load above its rate.
func (n thinNetwork) offerGets(valueBytes int, timeout time.Duration) {
	store := n.fillStore("values", 1, valueBytes)
	get := func(ctx context.Context) error {
		_, err := store.Get(ctx, keyOf(0))
		return err
	}
	call := n.smallCalls()
	checkBystanders := n.watchBystanders()

	n.limit()
	small := n.startCalls(20, deadline, call)
	defer small.stop()
	capacity := readLink / valueBytes
	gets := n.startCalls(capacity*6/10, timeout, get)
	defer gets.stop()

	// measure returns the percentages of the reads and the small calls that succeed after a delay.
	measure := func(when string, delay, lasting time.Duration) (int, int) {
		time.Sleep(delay)
		gets.take()
		small.take()
		time.Sleep(lasting)

		read, called := gets.take(), small.take()
		n.Logf("%s: %d%% of the reads and %d%% of small calls succeed", when, read, called)
		return read, called
	}

	read, called := measure("at 60% of the link", 0, 3*time.Second)
	require.Equal(n, 100, min(read, called))

	n.stall()
	read, called = measure("after a stall", stallTime+recoveryTime, 5*time.Second)
	assert.Equal(n, 100, min(read, called), "after a stall")

	excess := n.startCalls(capacity*7/10, timeout, get)
	_, called = measure("at 130% of the link", 0, 20*time.Second)
	excess.stop()
	assert.GreaterOrEqual(n, called, 95, "small calls above the link's rate")

	// The backlog can be as long as the callers' patience, and drains through the 40% of the link that is free.
	read, called = measure("after the excess", recoveryTime+timeout*10/4, 3*time.Second)
	assert.Equal(n, 100, min(read, called), "after the excess")
	checkBystanders()
}
