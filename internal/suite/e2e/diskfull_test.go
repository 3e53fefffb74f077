//go:build integration

package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// withFullDisks runs f after filling all disks. Each node has a producer that
// wrote "before" to the topic "orders".
func withFullDisks(t *testing.T, cfg stele.ProducerConfig, f func(*testcluster.Cluster, []*stele.Producer)) {
	// A request that is on the network at the deadline has an unknown outcome.
	fast := transport.Faults{MinLatency: time.Nanosecond, MaxLatency: time.Nanosecond}
	testcluster.Run(t, testcluster.Options{Faults: fast}, func(c *testcluster.Cluster) {
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		var producers []*stele.Producer
		for i := range c.Size() {
			p, err := c.Node(i).NewProducer(cfg)
			require.NoError(c.T, err)
			_, err = p.Produce(c.T.Context(), "orders", stele.Record{Value: []byte("before")})
			require.NoError(c.T, err)
			producers = append(producers, p)
		}
		c.Sleep(time.Second)
		for i := range c.Size() {
			fill(c, i, 64<<20)
		}
		c.Sleep(2 * time.Second)
		f(c, producers)
	})
}

// shortDeadline returns a context that ends between two retries.
func shortDeadline(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second+333*time.Microsecond)
	t.Cleanup(cancel)
	return ctx
}

func requireDiskFull(t *testing.T, err error) {
	t.Helper()
	var full *stele.DiskFullError
	require.ErrorAs(t, err, &full)
	require.EqualValues(t, 256<<20, full.Reserve)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err), "%v", err)
}

func TestDeadlineOnFullDisks(t *testing.T) {
	withFullDisks(t, stele.ProducerConfig{}, func(c *testcluster.Cluster, producers []*stele.Producer) {
		t := c.T
		for i, used := range producers {
			fresh, err := c.Node(i).NewProducer(stele.ProducerConfig{})
			require.NoError(t, err)
			for _, p := range []*stele.Producer{used, fresh} {
				_, err = p.Produce(shortDeadline(t), "orders", stele.Record{Value: []byte("rejected")})
				requireDiskFull(t, err)
			}
			_, err = c.Node(i).CreateTopic(shortDeadline(t), "more", stele.TopicConfig{Partitions: 1})
			requireDiskFull(t, err)
		}
		large := stele.Record{Value: make([]byte, 600<<10)}
		_, err := producers[0].Produce(shortDeadline(t), "orders", large, large, large)
		requireDiskFull(t, err)

		for i := range c.Size() {
			c.Member(i).FS.SetSize(0)
		}
		for i, p := range producers {
			at, err := p.Produce(t.Context(), "orders", stele.Record{Value: []byte("after")})
			require.NoError(t, err)
			require.EqualValues(t, 3+i, at[0].Offset, "no rejected record was appended")
		}
	})
}

func TestDeadlineOnFullDisksKeepsRestOfBatch(t *testing.T) {
	for _, cfg := range []stele.ProducerConfig{{Codec: stele.CodecS2}, {Anonymous: true}} {
		withFullDisks(t, cfg, func(c *testcluster.Cluster, producers []*stele.Producer) {
			t := c.T
			c.Sleep(2 * time.Second)
			// The first batch is rejected, so the next calls queue up and share one.
			leader, _ := leadsOne(c, "orders")
			p, short := producers[leader], shortDeadline(t)
			errs, offsets := map[string]error{}, map[string]int{}
			for k, value := range []string{"a", "b", "c", "d", "e", "f"} {
				ctx := []context.Context{short, t.Context()}[k%2]
				p.ProduceAsync(ctx, "orders", stele.Record{Value: []byte(value)}, func(at stele.Position, err error) {
					errs[value], offsets[value] = err, int(at.Offset)
				})
				c.Sleep(time.Millisecond)
			}
			c.Sleep(3 * time.Second)
			for i := range c.Size() {
				c.Member(i).FS.SetSize(0)
			}
			require.NoError(t, p.Close(t.Context()))
			for _, value := range []string{"a", "c", "e"} {
				requireDiskFull(t, errs[value])
			}
			values := c.ReadAll(t.Context(), leader, stele.TopicPartition{Topic: "orders"})
			require.Equal(t, []string{"b", "d", "f"}, values[3:])
			for _, value := range values[3:] {
				require.NoError(t, errs[value])
				require.Equal(t, value, values[offsets[value]])
			}
		})
	}
}

func defaultJournal(cfg *stele.Config) { cfg.JournalBytes, cfg.SegmentBytes = 0, 0 }

// Each write takes a page of the journal, so many small ones are the worst case.
func TestSmallNodeTakesLittleDisk(t *testing.T) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: defaultJournal}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 8)
		write := func(records, size int) {
			p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
			require.NoError(t, err)
			for range records {
				_, err = p.Produce(t.Context(), "orders", stele.Record{Value: make([]byte, size)})
				require.NoError(t, err)
			}
			require.NoError(t, p.Close(t.Context()))
		}
		for range 2 {
			write(longtest.Pick(2000, 5000), 100)
			c.Sleep(2 * time.Second)
			usage, err := c.Member(0).FS.GetDiskUsage("/")
			require.NoError(t, err)
			t.Logf("%d KiB", usage.UsedBytes>>10)
			require.LessOrEqual(t, usage.UsedBytes, uint64(32<<20))
			require.EqualValues(t, 16<<20, c.Node(0).Status().Disk.Ballast)
			c.Kill(0)
			c.Start(0)
			c.WaitReady()
		}
		write(8, 512<<10)
		c.Sleep(time.Millisecond)
		require.EqualValues(t, 32<<20, c.Node(0).Status().Disk.Ballast, "it grows without waiting for a poll")
	})
}

// With only the smallest ballast left, nodes still delete topics, elect and restart.
//
// Property: S6, P7
func TestSmallNodesSurviveFullDisks(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Config: defaultJournal}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		mustCreate(c, 0, "old", 1)
		l := c.NewLedger("orders")
		load := l.StartLoad(2, 3, 100*time.Millisecond)
		c.Sleep(time.Second)
		for i := range c.Size() {
			require.EqualValues(t, 16<<20, c.Node(i).Status().Disk.Ballast)
			fill(c, i, 0)
		}
		c.Sleep(3 * time.Second)
		load.Stop()
		for i := range c.Size() {
			require.True(t, c.Node(i).Status().Disk.Full)
			c.Kill(i)
			c.Start(i)
			c.WaitReady()
		}
		c.Sleep(2 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, c.Node(0).DeleteTopic(ctx, "old"))

		load = l.StartLoad(2, 3, 100*time.Millisecond)
		for i := range c.Size() {
			c.Member(i).FS.SetSize(0)
		}
		requireWritesSucceed(c, l, "they write again by themselves")
		verifyAll(c, l, load)
	})
}
