//go:build integration

package pressure

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestAnImportRunsAtTheSpeedOfItsLink(t *testing.T) {
	longtest.SkipSlow(t)
	for i, row := range []struct {
		name       string
		caller     string
		partitions uint32
		mebibytes  int
		megabits   int64
		delay      time.Duration
	}{
		{"client at 20", client, 24, 64, 20, linkDelay},
		{"client at 100", client, 24, 128, 100, linkDelay},
		{"member at 20", member, 24, 64, 20, linkDelay},
		{"member at 100", member, 24, 128, 100, linkDelay},
		{"client at 5", client, 24, 32, 5, linkDelay},
		{"one partition", client, 1, 32, 20, 10 * time.Millisecond},
		{"many partitions", client, 300, 64, 20, linkDelay},
		{"far and fast", client, 24, 384, 1000, 50 * time.Millisecond},
	} {
		t.Run(row.name, func(t *testing.T) {
			if i > 0 || testing.Short() {
				longtest.Skip(t)
			}

			virtual.Test(t, func(t *testing.T) {
				c := start(t, row.caller, row.partitions, 0)
				write := asyncRecords(c)
				checkBystanders := c.watchBystanders()
				c.network.SetLink(row.caller, pipenet.Link{
					Delay:         row.delay,
					BitsPerSecond: row.megabits * 1e6,
				})

				count := row.mebibytes << 20 / recordBytes
				began := time.Now()
				write(0, count)
				took := time.Since(began).Seconds()

				// A member sends the third of the records that it leads to two followers.
				least := float64(row.mebibytes<<20) * 8 / float64(row.megabits*1e6)
				if row.caller == member {
					least *= 4.0 / 3
				}
				stats := c.Current().Internals().Topics.Stats()
				t.Logf("%.1f s, which is %.2f times the link's time; %d batches, %d resent", took, took/least, stats.Batches, stats.Retries)
				assert.Less(t, took, 1.3*least)
				checkBystanders()

				c.limit(bottleneck{})
				c.requireInOrder(count)
			})
		})
	}
}

// The window of a node that falls silent stays full, and the records that wait for it are older than CallTimeout.
func TestAnImportLeavesASilentLeader(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		const count = 48 << 20 / recordBytes
		c := start(t, client, 24, 0)
		write := asyncRecords(c)
		c.limit(thinLink)

		caller := c.Current()
		time.AfterFunc(12*time.Second, func() {
			c.Partition(1)
			c.CutClient(caller, 1)
		})

		began := time.Now()
		write(0, count)
		assert.Less(t, time.Since(began).Seconds(), 1.3*count*recordBytes*8/float64(thinLink.linkBits))

		c.limit(bottleneck{})
		c.requireInOrder(count)
	})
}

// writerToAll returns a function that writes a record of some size to each partition, and returns how long that took.
func (c *cluster) writerToAll(partitions uint32) func(bytes int) time.Duration {
	producer := c.producer(c.Current(), stele.ProducerConfig{})
	return func(bytes int) time.Duration {
		began := time.Now()
		var calls sync.WaitGroup
		for p := range partitions {
			calls.Go(func() {
				_, err := producer.ProduceTo(c.Ctx, orders, p, stele.Record{Value: make([]byte, bytes)})
				assert.NoError(c, err)
			})
		}
		calls.Wait()
		return time.Since(began)
	}
}

// Only a few large batches fit in the window of a node. The others must not each wait for a timeout of their own.
func TestAllPartitionsLeaveASilentLeaderTogether(t *testing.T) {
	const partitions = 48
	virtual.Test(t, func(t *testing.T) {
		c := start(t, client, partitions, 0)
		writeToAll := c.writerToAll(partitions)
		writeToAll(1)

		c.Partition(1)
		c.CutClient(c.Current(), 1)
		assert.Less(t, writeToAll(300_000), 4*time.Second, "two timeouts")
	})
}

func TestAllPartitionsReturnToALeaderThatWasOnlySlow(t *testing.T) {
	longtest.SkipSlow(t)
	const partitions = 48
	virtual.Test(t, func(t *testing.T) {
		c := start(t, client, partitions, 0)
		writeToAll := c.writerToAll(partitions)
		writeToAll(1)

		c.network.SetLink(client, pipenet.Link{Delay: 2200 * time.Millisecond})
		time.AfterFunc(time.Second, func() { c.limitLink(0) })

		took := writeToAll(300_000)
		assert.Greater(t, took, 2*time.Second, "no attempt has timed out")
		assert.Less(t, took, 6*time.Second, "three timeouts; it takes 5 s even if no partition leaves early")
		assert.Less(t, writeToAll(1), 50*time.Millisecond)
	})
}
