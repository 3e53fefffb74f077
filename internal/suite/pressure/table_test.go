//go:build integration

package pressure

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

const partitions = 12

// A way is one way to write. It has either a writer or a stream.
type way struct {
	name   string
	writer func(*cluster) writer
	stream func(*cluster) stream

	useful int    // the percentage of its capacity that a writer must keep under overload
	only   string // the only caller that offers it, or empty
	// local says that calls return before their records cross the caller's link.
	local bool
}

var ways = []way{
	{name: "records", writer: records, useful: 80},
	{name: "record pairs", writer: recordPairs, useful: 80},
	{name: "transactions", writer: transactions, useful: 60},
	{name: "commits", writer: commits, useful: 60},
	{name: "keys", writer: keys, useful: 80},
	{name: "commands", writer: commands, useful: 80},
	{name: "schedules", writer: schedules, useful: 80},
	{name: "accepts", writer: accepts, useful: 80, only: member, local: true},
	{name: "async", stream: asyncRecords},
	{name: "no acks", stream: unacknowledgedRecords},
	{name: "kafka", stream: kafkaBatches, only: member},
}

// A bottleneck limits the members' disks or the caller's link.
type bottleneck struct {
	name      string
	diskBytes int64 // per second
	lazy      bool  // see disk
	linkBits  int64 // per second
}

var (
	slowDisks = bottleneck{name: "disks", diskBytes: 8e6}
	lazyDisks = bottleneck{name: "lazy disks", diskBytes: 8e6, lazy: true}
	thinLink  = bottleneck{name: "link", linkBits: 20e6}
)

func (c *cluster) limit(b bottleneck) {
	c.diskRate.Store(b.diskBytes)
	c.lazyDisks.Store(b.lazy)
	c.limitLink(b.linkBits)
}

// everyChange lists the cells of the table that run without the long suite.
var everyChange = []string{
	"records/link/client-0",
}

func TestEveryWayToWriteUnderPressure(t *testing.T) {
	longtest.SkipSlow(t)
	for _, w := range ways {
		for _, b := range []bottleneck{slowDisks, thinLink} {
			for _, caller := range []string{member, client} {
				if w.only == "" || w.only == caller {
					runCell(t, w, b, caller)
				}
			}
		}
	}
}

func TestManyClientsShareAnOverloadedCluster(t *testing.T) {
	runCell(t, way{name: "records", writer: recordsOfManyClients, useful: 80}, slowDisks, client)
}

func TestSimpleHandlersOverloadManyPartitions(t *testing.T) {
	runCell(t, way{name: "no deadlines", writer: withoutDeadline(records), useful: 80}, slowDisks, member)
	runCell(t, way{name: "accepts", writer: withoutDeadline(accepts), useful: 80}, slowDisks, member)
	runCell(t, way{name: "a producer per request", writer: producerPerRequest, useful: 80}, thinLink, client)
}

func TestAGrowingStoreKeepsUsefulWorkOnAverage(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		l := &load{cluster: start(t, member, 1, smallestMemory)}
		l.writer = distinctKeys(l.cluster)
		defer l.calls.Wait()

		// The store doubles between snapshots, so all snapshots together have at most twice its values. The disk
		// writes a value twice for each, once as a command, and once to the database.
		capacity := int(slowDisks.diskBytes / recordBytes / 6)

		// That holds only for the store's whole life. A later period also pays for the snapshots of earlier
		// values, and one snapshot can take nearly all of the disk for seconds, as Config.NoShedding says.
		const offered, seconds = 6000, 36
		l.limit(slowDisks)
		useful := l.offer(offered, seconds)[success] / seconds
		t.Logf("%d calls a second succeed", useful)
		assert.GreaterOrEqual(t, useful, capacity, "the snapshots starve the calls")

		l.limit(bottleneck{})
		l.requireTrueOutcomes()
	})
}

func TestOneCallPerPartitionCanBeTooMany(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		const size = 128_000
		c := start(t, client, 48, smallestMemory)
		p := c.producer(c.Current(), stele.ProducerConfig{})

		l := &load{cluster: c}
		l.stored = c.storedRecords
		l.write = func(ctx context.Context, id int) error {
			r := recordOf(id)
			r.Value = slices.Repeat(r.Value, size/recordBytes)
			_, err := p.Produce(ctx, orders, r)
			return err
		}

		c.limit(thinLink)
		capacity := int(thinLink.linkBits / 8 / size)
		l.offer(3*capacity, 6)
		counts := l.offer(3*capacity, 30)
		t.Logf("%d of a possible %d calls succeed, and %d are shed", counts[success], 30*capacity, counts[shed])
		assert.Greater(t, counts[success], 30*capacity*8/10)
		assert.Less(t, counts[rejected]+counts[unknown], counts[shed]/5)

		c.limit(bottleneck{})
		l.requireTrueOutcomes()
	})
}

func TestTheTimeoutsOfADeadPartitionDelayNoOther(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := start(t, client, 1, smallestMemory)
		c.Create("single", stele.TopicConfig{Partitions: 3, Replicas: 1})
		p := c.producer(c.Current(), stele.ProducerConfig{})

		dead := c.Leader("single", 0)
		require.NotEqual(t, dead, c.Leader("single", 1))
		c.OK(p.ProduceTo(c.Ctx, "single", 1, recordOf(0))) // the first call needs the metadata
		c.Partition(dead)
		c.CutClient(c.Current(), dead)

		l := &load{cluster: c}
		l.write = func(ctx context.Context, id int) error {
			_, err := p.ProduceTo(ctx, "single", 0, recordOf(id))
			return err
		}
		defer l.calls.Wait()

		for round := range 5 {
			require.Zero(t, l.offer(50, 3)[success])
			began := time.Now()
			c.OK(p.ProduceTo(c.Within(deadline), "single", 1, recordOf(0)))
			require.Less(t, time.Since(began), 50*time.Millisecond, "round %d", round)
		}
	})
}

// Once batches are large enough to be written only once, a sync also pays for all earlier batches of its log.
func TestLongSyncsOfABusyDiskCauseNoElections(t *testing.T) {
	runCell(t, ways[0], lazyDisks, member)
}

func runCell(t *testing.T, w way, b bottleneck, caller string) {
	name := w.name + "/" + b.name + "/" + caller
	t.Run(name, func(t *testing.T) {
		if testing.Short() {
			t.Skip("too many goroutines for the race detector")
		}
		if !slices.Contains(everyChange, name) {
			longtest.Skip(t)
		}

		virtual.Test(t, func(t *testing.T) {
			c := start(t, caller, partitions, smallestMemory)
			if w.stream != nil {
				c.pressStream(w, b)
			} else {
				c.pressWriter(w, b)
			}
		})
	})
}

// pressWriter offers three times the capacity.
func (c *cluster) pressWriter(w way, b bottleneck) {
	const (
		onset    = 6 // seconds until the first calls have timed out, and the calls queued behind them too
		recovery = 8
	)

	// A lazy disk pays for its cached bytes in rare syncs of several seconds, and each disturbs the calls for
	// about as long as the onset. The measurement must be long enough that one of them does not decide it.
	lasting := 15
	if b.lazy {
		lasting = 10 * onset
	}

	l := &load{
		cluster: c,
		writer:  w.writer(c),
	}
	l.call(c.Ctx)
	checkBystanders := c.watchBystanders()

	c.limit(b)
	capacity := int(b.linkBits / 8 / recordBytes)
	if !w.local || b.linkBits == 0 {
		capacity = l.capacity(512, 10)
	}
	require.Greater(c, capacity, 50)

	first := l.offer(3*capacity, onset)
	counts := l.offer(3*capacity, lasting)
	c.Logf("calls a second: capacity %d; %d succeed at the onset; then %d succeed, %d are shed, %d rejected and %d unknown",
		capacity, first[success]/onset, counts[success]/lasting, counts[shed]/lasting, counts[rejected]/lasting, counts[unknown]/lasting)
	assert.GreaterOrEqual(c, counts[success]/lasting, capacity*w.useful/100, "useful work")
	assert.LessOrEqual(c, counts[rejected]+counts[unknown], counts[shed]/5, "most failures are shed calls")
	c.checkMemory()

	// The bottleneck stays, and only the excess load ends.
	l.offer(capacity/10, recovery)
	counts = l.offer(capacity/10, 2)
	assert.Positive(c, counts[success])
	assert.Zero(c, counts[shed]+counts[rejected]+counts[unknown], "failures after the pressure has ended")
	checkBystanders()

	c.limit(bottleneck{})
	l.requireTrueOutcomes()
	if c.Failed() {
		c.Log("the last errors:", l.last[shed:])
	}
}

// pressStream writes more than fits in any buffer.
func (c *cluster) pressStream(w way, b bottleneck) {
	const count = 96 << 20 / recordBytes
	write := w.stream(c)
	checkBystanders := c.watchBystanders()

	c.limit(b)
	measuring := time.AfterFunc(5*time.Second, c.checkMemory)
	write(0, count)
	require.False(c, measuring.Stop(), "there was no pressure")

	ended := time.Now()
	write(count, count+1)
	assert.Less(c, time.Since(ended), deadline)
	checkBystanders()

	c.limit(bottleneck{})
	c.requireInOrder(count + 1)
}

// checkMemory checks that the members, the client and the callers together use no more than the members' budgets.
func (c *cluster) checkMemory() {
	heap := liveHeap()
	c.Logf("heap: %d MiB", heap>>20)
	assert.Less(c, heap, int64(3*smallestMemory))
}
