//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// A removal is a way to free space. Its function fills the disks with the topic "bulk", and then removes data.
type removal struct {
	name      string
	run       func(*removalRig)
	configure func(*stele.Config)
	quick     bool // it is part of the default run
}

// removals lists each way to remove data, except from stores.
var removals = []removal{
	{name: "a size limit", quick: true, run: func(d *removalRig) {
		d.create(stele.TopicConfig{Retention: stele.Retention{Bytes: d.limit}})
		d.writeUntilFull(d.produce(nil))
	}},
	{name: "an age limit", run: func(d *removalRig) {
		d.create(stele.TopicConfig{Retention: stele.Retention{Age: 20 * time.Second}})
		d.writeUntilFull(d.produce(nil))
	}},
	{name: "a lower size limit", quick: true, run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.fill(d.produce(nil))
		d.retain(stele.Retention{Bytes: 100_000})
	}},
	{name: "a lower age limit", run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.fill(d.produce(nil))
		d.retain(stele.Retention{Age: time.Second})
	}},
	{name: "a trim of all but ten records", quick: true, run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.fill(d.produce(nil))
		d.trim("bulk", 10)
	}},
	{name: "a trim after steady trimming", quick: true, run: trimAfterTrims},
	{name: "deleting a topic", run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.fill(d.produce(nil))
		d.must(d.Current().DeleteTopic(d.Ctx, "bulk"))
	}},
	{name: "ending a grace period", run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.fill(d.produce(nil))
		d.must(d.Current().DeleteTopic(d.Ctx, "bulk", stele.WithGrace(time.Hour)))
		d.must(d.Current().DeleteTopic(d.Ctx, "bulk", stele.WithGrace(0)))
	}},
	{name: "reclaiming quarantine", run: reclaimQuarantine, configure: func(cfg *stele.Config) { cfg.QuarantineGrace = time.Hour }},
	{name: "compaction", quick: true, run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.fill(d.produce(func(int) string { return "same" }))
		d.OK(d.Current().UpdateTopic(d.Ctx, "bulk", func(c *stele.TopicConfig) { c.Compact = true }))
		d.must(d.Current().CompactTopic(d.Ctx, "bulk"))
		require.Len(d, d.Read("bulk"), int(d.partitions))
	}},
	{name: "tombstones", quick: true, run: deleteAllKeys},
	{name: "a size limit on a compacted topic", run: func(d *removalRig) {
		d.create(stele.TopicConfig{Compact: true})
		d.fill(d.produce(uniqueKey))
		d.retain(stele.Retention{Bytes: 100_000})
	}},
	{name: "an age limit on a compacted topic", run: func(d *removalRig) {
		d.create(stele.TopicConfig{Compact: true})
		d.fill(d.produce(uniqueKey))
		d.retain(stele.Retention{Age: time.Second})
	}},
	{name: "acknowledging jobs", run: func(d *removalRig) {
		q := d.fillQueue(stele.QueueConfig{DeleteFinished: true})
		d.eachJob(q, func(m stele.QueueMessage) error { return q.Ack(d.Ctx, m) })
	}},
	{name: "turning on DeleteFinished", run: func(d *removalRig) {
		q := d.fillQueue(stele.QueueConfig{})
		d.eachJob(q, func(m stele.QueueMessage) error { return q.Ack(d.Ctx, m) })
		d.must(q.SetConfig(d.Ctx, stele.QueueConfig{DeleteFinished: true}))
	}},
	{name: "canceling jobs", run: func(d *removalRig) {
		q := d.fillQueue(stele.QueueConfig{DeleteFinished: true})
		for p, r := range d.offsets("bulk") {
			for offset := range r.End {
				d.OK(q.Cancel(d.Ctx, uint32(p), offset))
			}
		}

		// The queue passes canceled jobs only when a worker asks for the next one.
		d.eachJob(q, func(stele.QueueMessage) error { return errors.New("a canceled job was delivered") })
	}},
	{name: "deleting a queue", run: func(d *removalRig) {
		d.fillQueue(stele.QueueConfig{})
		d.must(d.Current().DeleteQueue(d.Ctx, "bulk", "q"))
		d.trim("bulk", 0)
	}},
	{name: "discarding dead letters", run: discardLetters},
	{name: "deleting a group", run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.must(d.Current().ResetGroup(d.Ctx, "g", "bulk", stele.FromStart()))
		d.fill(d.produce(nil))
		d.must(d.Current().ResetGroup(d.Ctx, "g", "bulk", stele.FromEnd()))
		d.must(d.Current().DeleteGroup(d.Ctx, "g"))
		d.trim("bulk", 0) // a group holds no records
	}},
	{name: "detaching a child", run: func(d *removalRig) {
		d.fillParent(time.Hour)
		d.must(d.Current().Detach(d.Ctx, "bulk", "child"))
		d.trim("bulk", 0)
	}},
	{name: "deleting a child", run: func(d *removalRig) {
		d.fillParent(time.Hour)
		d.must(d.Current().DeleteTopic(d.Ctx, "child"))
		d.retain(stele.Retention{Age: time.Second})
	}},
	{name: "trimming a child", run: func(d *removalRig) {
		d.fillParent(0)
		d.trim("child", 0)
	}},
	{name: "deleting a topic with accepted records", run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		d.fill(func(ctx context.Context, i int) error {
			return feature.ErrOf(d.Current().AcceptTo(ctx, "bulk", uint32(i)%d.partitions, stele.Record{Value: d.value}))
		})
		d.must(d.Current().DeleteTopic(d.Ctx, "bulk"))
		d.must(d.Current().FlushIngress(d.Ctx))
	}},
	{name: "trimming what transactions wrote", run: func(d *removalRig) {
		d.create(stele.TopicConfig{})
		transactor, err := d.Current().NewTransactor(d.Ctx, stele.TransactorConfig{})
		d.must(err)
		d.fill(func(ctx context.Context, i int) error {
			tx := transactor.Begin()
			d.must(tx.ProduceTo(ctx, "bulk", uint32(i)%d.partitions, stele.Record{Value: d.value}))
			return tx.Commit(ctx)
		})
		d.trim("bulk", 0)
	}},
}

// Each trim needs checkpoints, of which a node with space allows itself only one a minute.
func trimAfterTrims(d *removalRig) {
	d.create(stele.TopicConfig{Retention: stele.Retention{Bytes: 1}})
	produce := d.produce(nil)
	for range 4 {
		for i := range int(d.partitions) * (3 << 20) / len(d.value) {
			d.must(produce(d.Ctx, i))
		}
		time.Sleep(20 * time.Second)
	}

	d.retain(stele.Retention{})
	d.fill(produce)
	d.trim("bulk", 0)
}

func deleteAllKeys(d *removalRig) {
	d.create(stele.TopicConfig{Compact: true})
	d.fill(d.produce(uniqueKey))

	tombstones := map[uint32][]stele.Record{}
	for _, r := range d.Read("bulk") {
		tombstones[r.Partition] = append(tombstones[r.Partition], stele.Record{Key: r.Key})
	}

	// A tombstone lets no other record in, and deletes nothing in an ordinary topic.
	p, err := d.Current().NewProducer(stele.ProducerConfig{})
	d.must(err)
	tombstone := stele.Record{Key: []byte("a")}
	_, err = p.ProduceTo(d.Within(2*time.Second), "bulk", 0, tombstone, stele.Record{Key: []byte("b"), Value: []byte{}})
	require.ErrorAs(d, err, new(*stele.DiskFullError))
	_, err = p.ProduceTo(d.Within(2*time.Second), "probe", 0, tombstone)
	require.ErrorAs(d, err, new(*stele.DiskFullError))

	for partition, records := range tombstones {
		d.Write("bulk", partition, records...)
	}
	d.must(d.Current().CompactTopic(d.Ctx, "bulk"))
}

func reclaimQuarantine(d *removalRig) {
	d.create(stele.TopicConfig{})
	d.fill(d.produce(nil))
	d.must(d.Current().DeleteTopic(d.Ctx, "bulk"))

	for _, node := range d.nodes {
		d.Until("the topic is reclaimed", func() bool {
			dirs, err := node.Quarantine(d.Ctx)
			d.must(err)
			return len(dirs) == 1 && feature.ErrOf(node.ReclaimQuarantined(d.Ctx, dirs[0].Dir)) == nil
		})
	}
}

func discardLetters(d *removalRig) {
	d.create(stele.TopicConfig{})
	d.Create("letters", stele.TopicConfig{})
	q, err := d.Current().CreateQueue(d.Ctx, "bulk", "q", stele.QueueConfig{DeadLetter: "letters"})
	d.must(err)

	produce := d.produce(nil)
	d.fill(func(ctx context.Context, i int) error {
		if err := produce(ctx, i); err != nil {
			return err
		}
		jobs, err := q.Receive(ctx, 1)
		if err != nil {
			return err
		}
		return q.Reject(ctx, jobs...)
	})

	discarded, err := q.DiscardIf(d.Ctx, func(stele.QueueDeadLetter) bool { return true })
	d.must(err)
	require.Positive(d, discarded)
	d.trim("letters", 0)
}

func uniqueKey(i int) string { return fmt.Sprint(i) }

// A removalRig is a cluster whose disks a test can fill.
type removalRig struct {
	*feature.Fixture
	nodes      []*stele.Node
	size       int64 // of each disk
	partitions uint32
	limit      int64         // a Retention.Bytes that leaves most of a disk free
	pause      time.Duration // after each write
	value      []byte
}

// verify runs a removal, and requires that writes succeed within a minute after it.
func (d *removalRig) verify(r removal) {
	d.value = make([]byte, 128<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(d.value)
	d.Create("probe", stele.TopicConfig{})
	r.run(d)

	removed := time.Now()
	d.Allow(time.Minute)
	d.Until("no disk is full", func() bool { return !slices.ContainsFunc(d.nodes, isFull) })
	d.Write("probe", 0, stele.Record{Value: d.value})
	d.Logf("writable after %v", time.Since(removed).Round(time.Second))
}

func isFull(node *stele.Node) bool { return node.Status().Disk.Full }

func (d *removalRig) must(err error) {
	d.Helper()
	require.NoError(d, err)
}

func (d *removalRig) create(cfg stele.TopicConfig) {
	cfg.Partitions = d.partitions
	d.Create("bulk", cfg)
}

func (d *removalRig) retain(r stele.Retention) { d.OK(d.Current().SetRetention(d.Ctx, "bulk", r)) }

func (d *removalRig) offsets(topic string) []stele.OffsetRange {
	ranges, err := d.Current().Offsets(d.Ctx, topic)
	d.must(err)
	return ranges
}

// trim deletes all but the last records of each partition.
func (d *removalRig) trim(topic string, but stele.Offset) {
	for p, r := range d.offsets(topic) {
		d.must(d.Current().DeleteRecords(d.Ctx, stele.TopicPartition{Topic: topic, Partition: uint32(p)}, r.End-but))
	}
}

// A write adds record number i.
type write func(ctx context.Context, i int) error

// produce returns a write to the partitions in turn. key may be nil.
func (d *removalRig) produce(key func(int) string) write {
	p, err := d.Current().NewProducer(stele.ProducerConfig{})
	d.must(err)

	return func(ctx context.Context, i int) error {
		r := stele.Record{Value: d.value}
		if key != nil {
			r.Key = []byte(key(i))
		}
		return feature.ErrOf(p.ProduceTo(ctx, "bulk", uint32(i)%d.partitions, r))
	}
}

// writeUntilFull writes until a full disk refuses that, but at most twice the size of a disk. It reports whether one did.
func (d *removalRig) writeUntilFull(w write) bool {
	for i := range int(2*d.size) / len(d.value) {
		ctx, cancel := context.WithTimeout(d.Ctx, 3*time.Second)
		err := w(ctx, i)
		cancel()

		if err != nil && slices.ContainsFunc(d.nodes, isFull) {
			return true
		}
		if !errors.Is(err, context.DeadlineExceeded) { // a busy machine may take longer
			d.must(err)
		}
		time.Sleep(d.pause)
	}
	return false
}

// fill writes until the disks are full, and stay so. A removal then has a minute for its calls.
func (d *removalRig) fill(w write) {
	for again := true; again; again = !slices.ContainsFunc(d.nodes, isFull) {
		require.True(d, d.writeUntilFull(w), "the disks do not fill")
		time.Sleep(20 * time.Second) // for what the nodes can free by themselves
	}
	d.Allow(time.Minute)
}

func (d *removalRig) fillQueue(cfg stele.QueueConfig) *stele.Queue {
	d.create(stele.TopicConfig{})
	q, err := d.Current().CreateQueue(d.Ctx, "bulk", "q", cfg)
	d.must(err)
	d.fill(d.produce(nil))
	return q
}

func (d *removalRig) eachJob(q *stele.Queue, f func(stele.QueueMessage) error) {
	for {
		jobs, err := q.ReceiveWithin(d.Ctx, 64, time.Second)
		d.must(err)
		if len(jobs) == 0 {
			return
		}
		for _, m := range jobs {
			d.must(f(m))
		}
	}
}

func (d *removalRig) fillParent(delay time.Duration) {
	d.create(stele.TopicConfig{})
	d.Create("child", stele.TopicConfig{Partitions: d.partitions})
	d.must(d.Current().Attach(d.Ctx, "bulk", "child", stele.AttachConfig{Delay: delay}))
	d.fill(d.produce(nil))
}

// withRemovalRig runs test on simulated disks, which have room for 16 MiB of records.
func withRemovalRig(t *testing.T, nodes int, configure func(*stele.Config), test func(*removalRig)) {
	const reserve, room = 8 << 20, 16 << 20
	config := func(cfg *stele.Config) {
		cfg.Tick = 250 * time.Millisecond
		cfg.SegmentBytes = 0
		cfg.JournalBytes = 512 << 10
		cfg.DiskReserve = reserve
		if configure != nil {
			configure(cfg)
		}
	}

	testcluster.Run(t, testcluster.Options{Nodes: nodes, Config: config, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(5 * time.Second) // for the cluster version and the ballast
		d := &removalRig{
			Fixture:    feature.On(c.T, c.Node(0)),
			size:       reserve + room,
			partitions: 2,
			limit:      1 << 20,
			pause:      30 * time.Millisecond,
		}
		for i := range nodes {
			c.Fill(i, reserve+room-c.Node(i).Status().Disk.Ballast)
			d.nodes = append(d.nodes, c.Node(i))
		}
		test(d)
	})
}

// Property: S6
func TestEveryRemovalFreesAFullDisk(t *testing.T) {
	for _, r := range removals {
		t.Run(r.name, func(t *testing.T) {
			if !r.quick {
				longtest.SkipSlow(t)
			}
			withRemovalRig(t, 1, r.configure, func(d *removalRig) { d.verify(r) })
		})
	}
}

// Property: S6
func TestEveryRemovalFreesThreeFullDisks(t *testing.T) {
	longtest.Skip(t)
	for _, r := range removals {
		t.Run(r.name, func(t *testing.T) {
			withRemovalRig(t, 3, r.configure, func(d *removalRig) { d.verify(r) })
		})
	}
}

// A pass that ran out of space would leave none for the removals that can still help.
func TestACompactionThatCannotFinishLeavesTheReserve(t *testing.T) {
	withRemovalRig(t, 1, nil, func(d *removalRig) {
		d.verify(removal{run: func(d *removalRig) {
			d.create(stele.TopicConfig{})
			d.fill(d.produce(uniqueKey))
			before := d.Replica("bulk").LogBytes

			d.OK(d.Current().UpdateTopic(d.Ctx, "bulk", func(c *stele.TopicConfig) { c.Compact = true }))
			require.Error(d, d.Current().CompactTopic(d.Within(10*time.Second), "bulk"))
			require.Equal(d, before, d.Replica("bulk").LogBytes)
			d.retain(stele.Retention{Age: time.Second})
		}})
	})
}
