package aged

import (
	"bytes"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

const (
	// evening is how long the topics are written before the night. Its cost in CPU time is most of that of a past.
	evening = 100 * time.Second
	// patience bounds each call, and the wait for each trait.
	patience = time.Minute

	partitionsBefore = 2 // of Grown
	partitionsAfter  = 4

	tombstoneAge = time.Hour      // the default is longer than a night
	deletedItem  = "discontinued" // a key of Compacted

	historyBytes = 8 << 10
	storeTopic   = "_stele.kv." + Store
)

// create creates the topics and the store. Their order decides the placement, so it is the same in every run.
func (p *Past) create() {
	for _, topic := range p.topics {
		cfg := stele.TopicConfig{Partitions: topic.Partitions}
		if !topic.Forever {
			cfg.Retention.Age = p.age
		}
		if topic.Name == Compacted {
			cfg.Compact = true
			cfg.TombstoneAge = tombstoneAge
		}

		_, err := p.node().CreateTopic(p.call(), topic.Name, cfg)
		require.NoError(p.t, err)
	}

	p.writer.start()
	p.deleteItem()
	p.writeKeys()
}

// deleteItem leaves a tombstone in Compacted.
func (p *Past) deleteItem() {
	producer, err := p.node().NewProducer(stele.ProducerConfig{})
	require.NoError(p.t, err)

	_, err = producer.Produce(p.call(), Compacted,
		stele.Record{Key: []byte(deletedItem), Value: []byte("1")},
		stele.Record{Key: []byte(deletedItem)},
	)
	require.NoError(p.t, err)
	require.NoError(p.t, producer.Close(p.call()))
}

// writeKeys writes a key that lasts, and a key that expires in the night.
func (p *Past) writeKeys() {
	store, err := kv.Open(p.call(), p.node(), Store, kv.Config{HistoryBytes: historyBytes})
	require.NoError(p.t, err)

	revision, err := store.Commit(p.call(),
		kv.Put(LastingKey, []byte("10")),
		kv.Put(ExpiredKey, []byte("ann")).WithTTL(time.Hour),
	)
	require.NoError(p.t, err)
	p.firstRevision = revision
}

func (p *Past) spendEvening() {
	end := time.Now().Add(evening)

	p.trimStore()
	require.NoError(p.t, p.node().CompactTopic(p.call(), Compacted)) // a tombstone ages from its first pass on
	if p.cluster.Len() > 1 {
		p.replaceMember(p.cluster.Len() - 1)
	}

	time.Sleep(time.Until(end))
}

// trimStore overwrites a key until the store has dropped the start of its log and of its history.
func (p *Past) trimStore() {
	store, err := kv.Open(p.call(), p.node(), Store, kv.Config{})
	require.NoError(p.t, err)

	const key = "report"
	value := bytes.Repeat([]byte("x"), 16<<10)
	ctx := p.call()
	for p.checkLogIsTrimmed(ctx) != nil || p.checkHistoryIsTrimmed(ctx) != nil {
		_, err := store.Put(ctx, key, value)
		require.NoError(p.t, err, "the store was not trimmed")
		time.Sleep(100 * time.Millisecond)
	}

	_, err = store.Commit(ctx, kv.Delete(key))
	require.NoError(p.t, err)
}

func (p *Past) replaceMember(i int) {
	p.replaced = p.cluster.Node(i).Status().Node
	p.cluster.Wipe(i)
	p.cluster.Restart(i)
	p.cluster.WaitReady(i)
	p.await(p.replacement())
}

// switchOffUntil stops all nodes, and starts them again at the given time.
func (p *Past) switchOffUntil(morning time.Time) {
	p.writer.stop()
	for i := range p.cluster.Len() {
		p.cluster.Stop(i)
	}

	time.Sleep(time.Until(morning))

	for i := range p.cluster.Len() {
		p.cluster.Restart(i)
	}
	p.cluster.WaitReady()
}

func (p *Past) spendMorning() {
	_, err := p.node().AddPartitions(p.call(), Grown, partitionsAfter)
	require.NoError(p.t, err)

	p.writer.start()
	require.NoError(p.t, p.node().CompactTopic(p.call(), Compacted))
}
