//go:build integration

package pressure

import (
	"context"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/topic/backup"
)

// These tests check that progress never keeps a read from a replica that is much faster.

// fast is the link that a machine has at first.
var fast = pipenet.Link{Delay: linkDelay}

// crawlRecords is the number of records in each partition of backlog. They need 47 s at 256 kbit/s.
const crawlRecords = 30

// backlogReaders are the ways to read backlog. Each returns once it has read its share, and checks the order.
var backlogReaders = map[string]func(c *cluster){
	"reader":        func(c *cluster) { c.fetchBacklog(1 << 20) },
	"small fetches": func(c *cluster) { c.fetchBacklog(1) },
	"topic reader":  func(c *cluster) { require.Len(c, c.Read(backlog), backlogPartitions*crawlRecords) },
	"group": func(c *cluster) {
		ctx, cancel := context.WithCancel(c.Ctx)
		defer cancel()
		consumer, err := c.Current().NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{backlog}})
		require.NoError(c, err)

		got := make(chan struct{}, backlogPartitions*crawlRecords)
		go func() {
			_ = consumer.Run(ctx, func(context.Context, stele.ConsumerRecord) error {
				got <- struct{}{}
				return nil
			})
		}()
		c.Until("the group has read everything", func() bool { return len(got) == cap(got) })
	},
	"backup": func(c *cluster) {
		c.OK(backup.Write(c.Ctx, c.Current(), io.Discard, backup.Config{Topics: []string{backlog}}))
	},
}

// fetchBacklog reads the first partition of backlog.
func (c *cluster) fetchBacklog(fetchBytes int) {
	r, err := c.Current().NewReader(c.Ctx, stele.TopicPartition{Topic: backlog}, stele.FromStart())
	require.NoError(c, err)
	defer r.Close()

	for next := stele.Offset(0); next < crawlRecords; {
		v, err := r.Fetch(c.Ctx, fetchBytes)
		require.NoError(c, err)
		for ; v.Next(); next++ {
			require.Equal(c, next, v.Offset())
		}
	}
}

// sourceOfBacklog fills backlog, and returns the index of the member that serves the readers of its first partition.
func (c *cluster) sourceOfBacklog() int {
	c.fillBacklog(crawlRecords, itemBytes)
	time.Sleep(time.Minute) // for the preferred leaders to take over

	sent := make([]int64, c.Len())
	for i := range sent {
		before, _ := c.network.Traffic(c.nameOf(i))
		sent[i] = -before
	}
	c.fetchBacklog(1 << 20)
	for i := range sent {
		after, _ := c.network.Traffic(c.nameOf(i))
		sent[i] += after
	}
	return slices.Index(sent, slices.Max(sent))
}

func (c *cluster) nameOf(i int) string { return fmt.Sprint("node-", i%c.Len()) }

func (c *cluster) takesLessThan(limit time.Duration, call func()) {
	c.Helper()
	began := time.Now()
	call()
	c.Logf("it took %v", time.Since(began))
	assert.Less(c, time.Since(began), limit)
}

func TestAReaderLeavesAReplicaThatCrawls(t *testing.T) {
	longtest.Skip(t)
	faults := map[string]func(c *cluster, source int){
		"link of 256 kbit": func(c *cluster, source int) { c.network.SetLink(c.nameOf(source), thin(256)) },
		"link of 64 kbit":  func(c *cluster, source int) { c.network.SetLink(c.nameOf(source), thin(64)) },
		"path of 512 kbit": func(c *cluster, source int) { c.network.SetPath(c.nameOf(source), client, thin(512)) },
		"two paths": func(c *cluster, source int) {
			c.network.SetPath(c.nameOf(source), client, thin(256))
			c.network.SetPath(c.nameOf(source+1), client, thin(256))
		},
	}

	for fault, begin := range faults {
		for name, read := range backlogReaders {
			t.Run(fault+"/"+name, func(t *testing.T) {
				onCluster(t, client, func(c *cluster) {
					begin(c, c.sourceOfBacklog())
					c.takesLessThan(12*time.Second, func() { read(c) })
				})
			})
		}
	}
}

func TestAReaderAtTheEndLeavesAReplicaThatCrawls(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		leader := c.findLeader()
		r, err := c.Current().NewReader(c.Ctx, stele.TopicPartition{Topic: orders}, stele.FromEnd())
		require.NoError(c, err)
		defer r.Close()

		c.network.SetPath(leader, client, thin(64))
		time.AfterFunc(time.Second, func() { c.writeAtMember(stele.Record{Value: noise(900 << 10)}) })
		c.takesLessThan(12*time.Second, func() { c.OK(r.Fetch(c.Ctx, 1<<20)) })
	})
}

func TestAReaderLeavesAReplicaThatCrawlsAfterItsOwnLinkDid(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		source := c.sourceOfBacklog()
		c.network.SetLink(client, thin(256))
		c.fetchBacklog(1 << 20)
		c.network.SetLink(client, fast)
		c.fetchBacklog(1 << 20)

		c.network.SetLink(c.nameOf(source), thin(256))
		c.takesLessThan(15*time.Second, func() { c.fetchBacklog(1 << 20) })
	})
}

func TestAReaderBehindAThinLinkReadsItsBacklogOnce(t *testing.T) {
	longtest.Skip(t)
	for name, l := range thinLinks() {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				c.sourceOfBacklog()
				c.crossesOnce(l, crawlRecords*itemBytes, func() { c.fetchBacklog(1 << 20) })
			})
		})
	}
}

func TestAReaderReturnsToAReplicaThatCrawlsIfNoOtherServesIt(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		source := c.sourceOfBacklog()
		c.network.SetPath(c.nameOf(source), client, thin(256))
		c.fetchBacklog(1 << 20)
		time.Sleep(35 * time.Second) // for the response that the reader has abandoned

		r, err := c.Current().NewReader(c.Ctx, stele.TopicPartition{Topic: backlog}, stele.FromStart())
		require.NoError(c, err)
		defer r.Close()
		c.Stop((source + 1) % c.Len())
		c.Stop((source + 2) % c.Len())
		c.crossesOnce(thin(256), 20*itemBytes, func() { c.OK(r.Fetch(c.Ctx, 1<<20)) })
	})
}

func TestAStoreLeavesASlowReplicaAfterItsOwnLinkWasSlow(t *testing.T) {
	for name, fastRead := range map[string]bool{"at once": false, "after a fast read": true} {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				store := c.fillStore("values", 1, large)
				get := func() { c.OK(store.Get(c.Ctx, keyOf(0))) }
				get()

				c.network.SetLink(client, thin(256))
				get()
				c.network.SetLink(client, fast)
				time.Sleep(15 * time.Second)
				if fastRead {
					get()
				}

				// The client may prefer any replica, so each is slow in turn.
				for slow := range c.Len() {
					c.network.SetPath(c.nameOf(slow), client, thin(64)) // a read needs 26 s
					c.takesLessThan(2*time.Second, get)
					c.takesLessThan(headStart, get)
					c.network.SetPath(c.nameOf(slow), client, pipenet.Link{})
					time.Sleep(time.Second)
				}
			})
		})
	}
}

func TestAStoreBehindAThinLinkKeepsReadingOneCopy(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		store := c.fillStore("values", 1, large)
		get := func() { c.OK(store.Get(c.Within(time.Minute), keyOf(0))) }
		get()
		c.crossesOnce(thin(256), 3*large, get)

		// The pause must not make it forget that the slow link is its own.
		time.Sleep(3 * time.Minute)
		const reads = 10
		c.crossesOnce(thin(256), reads*large, func() {
			for range reads {
				get()
			}
		})
	})
}
