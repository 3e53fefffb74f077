//go:build integration

package longwork

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

var copies = []operation{
	{"rebuild", rebooted(slowlyCopied(3, 24*time.Minute)), rebuilding},
	{"catch-up", slowlyCopied(3, 2*time.Minute), catchingUp},
	{"move", slowlyCopied(4, time.Minute), moving},
	{"decommission", slowlyCopied(4, 2*time.Minute), decommissioning},
	{"store transfer", storeCopied, transferringStore},
}

const copyRate = 4 << 10

// slowlyCopied returns a setup whose orders take a given time to copy.
func slowlyCopied(members int, length time.Duration) setup {
	return setup{
		length:    length,
		members:   members,
		bytes:     copyRate * int(length.Seconds()),
		configure: func(cfg *stele.Config) { cfg.CopyRate = copyRate },
	}
}

// rebooted makes each restart so long that the member is marked dead, and that a move to it could be given up.
func rebooted(s setup) setup {
	s.downtime = 3 * time.Minute
	return s
}

// storeCopied has a higher rate, because a copy can resume only between the chunks of a snapshot, which have 512 KiB.
var storeCopied = setup{
	length:    2 * time.Minute,
	configure: func(cfg *stele.Config) { cfg.CopyRate = 64 << 10 },
}

// firstOrders is the large partition.
var firstOrders = stele.TopicPartition{Topic: orders}

// hasReplica reports whether a member has a full replica of the large partition, with its records up to an offset.
func (c *cluster) hasReplica(member int, end stele.Offset) bool {
	return slices.ContainsFunc(c.Node(member).Status().Partitions, func(p stele.PartitionStatus) bool {
		return p.Topic == orders && p.Partition == 0 && !p.Target && p.Readable && p.HighWatermark >= end
	})
}

// copyingTo returns the work that ends when a member has the orders that were written so far.
func (c *cluster) copyingTo(member int) work {
	end := stele.Offset(len(c.ledger[firstOrders]))

	return work{
		run: func(ctx context.Context) error {
			return c.until(ctx, func() bool { return c.hasReplica(member, end) })
		},
		check: func() {
			require.NoError(c.t, c.Node(member).WaitInSync(c.call()))
			c.requireOrders(c.Node(member), orders, c.ledger)
		},
	}
}

func (c *cluster) replaceDisk(member int) {
	c.Wipe(member)
	c.Restart(member)
	c.WaitReady(member)
}

func rebuilding(c *cluster) work {
	c.replaceDisk(2)
	return c.copyingTo(2)
}

// catchingUp returns a member whose log ends before the others' logs begin.
func catchingUp(c *cluster) work {
	c.Stop(2)
	c.fill(orders, 0, 2*segmentBytes)
	start := stele.Offset(len(c.ledger[firstOrders]))
	c.fill(orders, 0, c.bytes)

	require.NoError(c.t, c.app.DeleteRecords(c.call(), firstOrders, start))
	require.NoError(c.t, c.until(c.call(), func() bool {
		return len(c.disk(0).files(orders+"@")) < c.bytes/segmentBytes*3/2
	}))

	c.Restart(2)
	c.WaitReady(2)
	return c.copyingTo(2)
}

// placement returns a member that has the large partition, and the one that lacks it.
func (c *cluster) placement() (holder, spare int) {
	for member := range c.members {
		if c.hasReplica(member, 0) {
			holder = member
		} else {
			spare = member
		}
	}
	return holder, spare
}

func moving(c *cluster) work {
	holder, spare := c.placement()
	require.NoError(c.t, c.Node(0).MoveReplica(c.call(), firstOrders, nameOf(holder), nameOf(spare)))
	return c.copyingTo(spare)
}

func decommissioning(c *cluster) work {
	holder, spare := c.placement()
	must(c.Node(0).Decommission(c.call(), nameOf(holder), stele.DecommissionOptions{}))(c)

	w := c.copyingTo(spare)
	w.run = func(ctx context.Context) error {
		return c.until(ctx, func() bool { return len(c.Node(0).Members()) < c.members })
	}
	return w
}

// transferringStore replaces a disk, so that a member must copy a store's snapshots and load the store from them.
func transferringStore(c *cluster) work {
	const keys = 64
	cfg := kv.Config{HistoryBytes: 1 << 10}
	store := must(kv.Open(c.call(), c.app, "keys", cfg))(c)

	values := map[string][]byte{}
	put := func(n int) {
		key := fmt.Sprint("key-", n%keys)
		values[key] = noise(32 << 10)
		must(store.Put(c.call(), key, values[key]))(c)
	}
	for n := range 3 * keys {
		put(n)
	}
	require.NoError(c.t, c.until(c.call(), func() bool { return must(c.app.Offsets(c.call(), store.Topic()))(c)[0].Start > 0 }))

	c.replaceDisk(2)
	return work{
		run: func(ctx context.Context) error {
			return c.until(ctx, func() bool { return c.Node(2).WaitInSync(ctx) == nil })
		},
		check: func() {
			local := must(kv.Open(c.call(), c.Node(2), "keys", cfg))(c)
			for key, value := range values {
				require.Equal(c.t, value, must(local.Get(c.call(), key))(c).Value)
			}
		},
		write: put,
	}
}
