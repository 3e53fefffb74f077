//go:build integration

package clienttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/transport"
)

const mib = 1 << 20

// A limited is a cluster with the topic "t". Any message above its limit fails the test.
type limited struct {
	*feature.Fixture
	limit  int // of the nodes that start next
	random *rand.ChaCha8
}

func runLimited(t *testing.T, limit int, test func(*limited)) {
	virtual.Test(t, func(t *testing.T) {
		f := &limited{limit: limit, random: rand.NewChaCha8([32]byte{})}
		f.Fixture = feature.Start(t, 3, func(cfg *stele.Config) { cfg.Transport = f.restrict(t, cfg.Transport) })
		f.Create("t", stele.TopicConfig{})
		test(f)
	})
}

// eachLimit runs a test under 1 MiB and, in the long suite, under 4 MiB.
func eachLimit(t *testing.T, test func(*limited)) {
	longtest.SkipSlow(t)
	for _, limit := range []int{mib, 4 * mib}[:longtest.Sizes(1, 1, 2)] {
		t.Run(fmt.Sprint(limit), func(t *testing.T) { runLimited(t, limit, test) })
	}
}

// eachCaller is like eachLimit, on the leader of "t" and on a client.
func eachCaller(t *testing.T, test func(*limited)) {
	t.Run("member", func(t *testing.T) {
		eachLimit(t, func(f *limited) {
			f.Via = f.Leader("t", 0)
			test(f)
		})
	})
	t.Run("client", func(t *testing.T) {
		eachLimit(t, func(f *limited) {
			f.Use(f.client())
			test(f)
		})
	})
}

func (f *limited) restrict(t testing.TB, inner transport.Transport) transport.Transport {
	return testcluster.Limited{Transport: inner, Max: f.limit, Exceeded: func(what string) { t.Error(what) }}
}

func (f *limited) client() *stele.Node {
	return f.Connect(func(cfg *stele.ClientConfig) { cfg.Transport = f.restrict(f, cfg.Transport) })
}

// restartWith stops all members, and starts them with another limit.
func (f *limited) restartWith(limit int) {
	for i := range f.Len() {
		f.Kill(i)
	}
	f.Heal()

	f.limit = limit
	for i := range f.Len() {
		f.Restart(i)
	}
	f.WaitReady()
}

// saveCommit makes each replica of a topic of one partition store that its entries so far are committed. It
// does that only with its next entry, and after a crash a new leader may send it the later ones again.
func (f *limited) saveCommit(topic string) {
	f.Helper()
	next := (f.Leader(topic, 0) + 1) % f.Len()
	require.NoError(f, f.Current().TransferLeadership(f.Ctx, stele.TopicPartition{Topic: topic}, fmt.Sprint("node-", next)))
	virtual.Sleep(20 * time.Millisecond) // the new leader's first entry reaches all
}

// noise returns a record with a key, and this Size, that cannot be compressed.
func (f *limited) noise(size int) stele.Record {
	b := make([]byte, size)
	_, _ = f.random.Read(b)
	return stele.Record{Key: b[:8], Value: b[8:]}
}

func (f *limited) largest() stele.Record  { return f.noise(f.limit - 1024) }
func (f *limited) tooLarge() stele.Record { return f.noise(f.limit - 1023) }

// many returns records of a total size. With their overhead, 64 of them are exactly a batch of 1 MiB.
func (f *limited) many(total int) (records []stele.Record) {
	for range total / (16 << 10) {
		records = append(records, f.noise(16<<10-40))
	}
	return records
}

func (f *limited) refused(err error) {
	f.Helper()
	var large *stele.TooLargeError
	require.ErrorAs(f, err, &large)
	require.Greater(f, large.Size, large.Max)
	require.InDelta(f, f.limit, large.Max, 1024)
	require.ErrorContains(f, err, fmt.Sprintf("the transport limits messages to %d bytes", f.limit))
	require.Equal(f, stele.OutcomeRefused, stele.OutcomeOf(err))
}

// holds waits until a topic of one partition has the values of these records.
func (f *limited) holds(topic string, want ...stele.Record) {
	f.Helper()
	f.Until(topic+" has all records", func() bool { return int(must(f.Current().Offsets(f.Ctx, topic))[0].End) >= len(want) })
	same := func(a, b stele.Record) bool { return bytes.Equal(a.Value, b.Value) }
	require.True(f, slices.EqualFunc(want, f.ReadRaw(topic), same), "%s has other records", topic)
}

func TestLimitRefusesARecordAndTheProducerGoesOn(t *testing.T) {
	eachCaller(t, func(f *limited) {
		f.Create("once", stele.TopicConfig{DeduplicationWindow: time.Hour})
		large := f.tooLarge()
		var want []stele.Record
		for _, cfg := range []stele.ProducerConfig{{}, {Anonymous: true}, {Acks: stele.AcksLeader}, {Acks: stele.AcksNone}} {
			p := must(f.Current().NewProducer(cfg))
			f.refused(errOf(p.Produce(f.Ctx, "t", record(0), large)))
			f.refused(errOf(p.ProduceTo(f.Ctx, "t", 0, large)))

			result := make(chan error, 1)
			p.ProduceAsync(f.Ctx, "t", large, func(_ stele.Position, err error) { result <- err })
			f.refused(<-result)

			want = append(want, record(len(want)))
			f.OK(p.Produce(f.Ctx, "t", want[len(want)-1]))
			require.NoError(f, p.Close(f.Ctx))
		}

		p := must(f.Current().NewProducer(stele.ProducerConfig{Codec: stele.CodecAuto}))
		large = f.noise(5 * mib)
		_, _, err := p.ProduceOnce(f.Ctx, "once", "id", large)
		f.refused(err)
		f.refused(p.ProduceIf(f.Ctx, stele.TopicPartition{Topic: "t"}, 4, large))

		fitting := []stele.Record{f.largest(), {Value: make([]byte, 5*mib)}}
		f.OK(p.ProduceTo(f.Ctx, "t", 0, fitting...))
		f.holds("t", append(want, fitting...)...)
	})
}

func TestLimitHoldsAtTheLeaderForAClientWithoutOne(t *testing.T) {
	runLimited(t, mib, func(f *limited) {
		p := must(f.Connect().NewProducer(stele.ProducerConfig{}))
		f.refused(errOf(p.Produce(f.Ctx, "t", f.noise(mib))))
		f.OK(p.Produce(f.Ctx, "t", record(1)))
		f.holds("t", record(1))
	})
}

func TestLimitFitsRelayedBatches(t *testing.T) {
	eachLimit(t, func(f *limited) {
		leader := f.Leader("t", 0)
		f.Via = (leader + 1) % 3
		f.Cut(f.Via, leader)
		relays := func(i int) bool { return strings.Contains(f.Node(i).Readiness().Reason, "node-") }
		f.Until("the link is relayed", func() bool { return relays(f.Via) && relays(leader) })
		half := f.noise(mib/2 - 40)
		want := []stele.Record{f.largest(), half, half}
		f.Write("t", 0, want...)
		f.holds("t", want...)
	})
}

func TestLimitFitsMergedBatchesAndCatchUp(t *testing.T) {
	eachLimit(t, func(f *limited) {
		f.Via = f.Leader("t", 0)
		lagging := (f.Via + 1) % 3
		f.Kill(lagging)
		want := []stele.Record{f.largest()}
		f.Write("t", 0, want...)

		// The leader merges the batches of anonymous producers.
		small := f.noise(16<<10 - 12)
		var writers sync.WaitGroup
		for range 160 {
			p := must(f.Current().NewProducer(stele.ProducerConfig{Anonymous: true}))
			want = append(want, small)
			writers.Go(func() { assert.NoError(f, errOf(p.Produce(f.Ctx, "t", small))) })
		}
		writers.Wait()

		f.Restart(lagging)
		f.WaitReady()
		f.Via = lagging
		f.Until("the follower has caught up", func() bool { return int(f.Replica("t").HighWatermark) == len(want) })
		f.holds("t", want...)
	})
}

func TestLimitOfAccept(t *testing.T) {
	eachLimit(t, func(f *limited) {
		node := f.Current()
		f.refused(errOf(node.Accept(f.Ctx, "t", f.tooLarge())))
		f.refused(errOf(node.AcceptTo(f.Ctx, "t", 0, f.largest(), f.largest())))

		f.Partition(0) // so that a backlog is merged
		half := f.noise(mib/2 - 100)
		want := []stele.Record{record(0), half, half, f.largest()}
		for _, r := range want {
			f.OK(node.Accept(f.Ctx, "t", r))
		}
		f.Heal()
		f.holds("t", want...)
	})
}

func TestLimitKeepsAndReportsWhatWasAcceptedBefore(t *testing.T) {
	longtest.SkipSlow(t)
	runLimited(t, 4*mib, func(f *limited) {
		large := f.noise(mib)
		f.OK(f.Current().Accept(f.Ctx, "t", record(0)))
		f.holds("t", record(0))
		f.Partition(0, 1)
		f.Kill(1)
		f.Until("the node has no leader", func() bool { return !f.Current().Readiness().Ready() && !f.Replica("t").Role.IsLeader() })
		f.OK(f.Current().Accept(f.Ctx, "t", large))

		f.restartWith(mib)
		f.Until("the problem is listed", func() bool {
			time.Sleep(10 * time.Second)
			return slices.ContainsFunc(must(f.Current().Problems(f.Ctx)), func(p stele.Problem) bool {
				return p.Code == "delivery_failing" && strings.Contains(p.Detail, "the transport limits messages to 1048576 bytes")
			})
		})
		f.Write("t", 0, record(1))

		f.restartWith(4 * mib)
		f.holds("t", record(0), record(1), large)
	})
}

func TestLimitOfTransactions(t *testing.T) {
	eachCaller(t, func(f *limited) {
		transactor := must(f.Current().NewTransactor(f.Ctx, stele.TransactorConfig{}))
		largest := f.largest()
		tx := transactor.Begin()
		f.refused(tx.Produce(f.Ctx, "t", f.tooLarge()))
		require.NoError(f, tx.Produce(f.Ctx, "t", largest, largest))
		f.refused(tx.Commit(f.Ctx))

		want := []stele.Record{record(0), record(1)}
		tx = transactor.Begin()
		require.NoError(f, tx.Produce(f.Ctx, "t", want...))
		require.NoError(f, tx.Commit(f.Ctx))
		f.holds("t", want...)

		// The outputs of the two records do not fit one transaction.
		f.Create("out", stele.TopicConfig{})
		want = []stele.Record{f.noise(10_000), largest}
		f.background(func(ctx context.Context) error {
			cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"t"}}
			return f.Current().Transform(ctx, cfg, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
				return tx.Produce(ctx, "out", want[r.Offset])
			})
		})
		f.holds("out", want...)
	})
}

// background runs a loop that must last until the test ends.
func (f *limited) background(loop func(context.Context) error) {
	var running sync.WaitGroup
	f.Cleanup(running.Wait)
	running.Go(func() {
		err := loop(f.Ctx)
		assert.Error(f, f.Ctx.Err(), "the loop ended with %v", err)
	})
}

func TestLimitFitsDeadLettersAndChildTopics(t *testing.T) {
	eachCaller(t, func(f *limited) {
		node := f.Current()
		for _, name := range []string{"child", "dead", "failed"} {
			f.Create(name, stele.TopicConfig{})
		}
		require.NoError(f, node.Attach(f.Ctx, "t", "child", stele.AttachConfig{}))
		q := must(node.CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead"}))
		want := []stele.Record{f.noise(10_000), f.largest(), {Value: make([]byte, f.limit+1)}}
		f.WriteWith(stele.ProducerConfig{Codec: stele.CodecS2}, "t", 0, want...)
		f.holds("child", want...)

		for n := 0; n < len(want); {
			messages := must(q.Receive(f.Ctx, 10))
			require.NoError(f, q.Reject(f.Ctx, messages...))
			n += len(messages)
		}
		f.holds("dead", want...)

		// As at 16 MiB, the largest letter has no space for the headers that name its queue.
		require.Equal(f, 2, must(q.Redrive(f.Ctx)))
		f.holds("t", want[0], want[1], want[2], want[0], want[2])

		consumer := must(node.NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"dead"}, DeadLetter: "failed"}))
		f.background(func(ctx context.Context) error {
			return consumer.Run(ctx, func(context.Context, stele.ConsumerRecord) error { return queue.Permanent(errors.New("failed")) })
		})
		f.holds("failed", want...)
	})
}

func TestLimitFitsPostponedJobs(t *testing.T) {
	longtest.Skip(t)
	runLimited(t, mib, func(f *limited) {
		f.OK(f.Current().SetRetention(f.Ctx, "t", stele.Retention{Bytes: 1 << 40})) // with a size limit, all long delays are postponed
		q := must(f.Current().CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{DeleteFinished: true}))
		jobs := f.many(3 * mib)
		f.Write("t", 0, jobs...)

		var messages []queue.Message
		for len(messages) < len(jobs) {
			messages = append(messages, must(q.Receive(f.Ctx, 100))...)
		}
		require.NoError(f, q.Snooze(f.Ctx, 2*time.Minute, messages...))
		f.Until("the jobs have left the topic", func() bool { return int(must(f.Current().Offsets(f.Ctx, "t"))[0].Start) == len(jobs) })

		for n := 0; n < len(jobs); n += len(messages) {
			messages = must(q.Receive(f.Ctx, 100))
			require.NoError(f, q.Ack(f.Ctx, messages...))
		}
	})
}

func TestLimitOfKeysAndSchedules(t *testing.T) {
	eachCaller(t, func(f *limited) {
		store := must(kv.Open(f.Ctx, f.Current(), "keys", kv.Config{}))
		value := f.noise(f.limit / 4).Value
		keys := []string{"a", "b", "c", "d"}
		var puts []kv.Op
		for _, key := range keys {
			puts = append(puts, kv.Put(key, value))
		}
		f.refused(errOf(store.Commit(f.Ctx, puts...)))
		for _, put := range puts {
			f.OK(store.Commit(f.Ctx, put))
		}

		entries, _, err := store.GetMany(f.Ctx, keys...)
		require.NoError(f, err)
		for entry, err := range store.All(f.Ctx, "") {
			require.NoError(f, err)
			entries = append(entries, entry)
		}
		require.Len(f, entries, 2*len(keys))
		for _, entry := range entries {
			require.True(f, bytes.Equal(value, entry.Value))
		}

		scheduler := must(schedule.Open(f.Ctx, f.Current(), "later", schedule.Config{}))
		item := schedule.Item{Topic: "t", Record: f.noise(f.limit/2 - 100), After: time.Second}
		f.refused(scheduler.Add(f.Ctx, schedule.Item{Topic: "t", Record: f.tooLarge()}))
		f.refused(scheduler.Add(f.Ctx, item, item))
		require.NoError(f, scheduler.Add(f.Ctx, item))
		require.NoError(f, scheduler.Add(f.Ctx, item))
		f.holds("t", item.Record, item.Record)
	})
}

func TestLimitOfStateMachines(t *testing.T) {
	eachCaller(t, func(f *limited) {
		var first, late text
		replica := must(state.Open(f.Ctx, f.Current(), "text", &first, state.Config{}))
		f.refused(errOf(replica.Propose(f.Ctx, f.noise(f.limit).Value)))
		for range 2 {
			f.OK(replica.Propose(f.Ctx, f.noise(f.limit*2/3).Value))
		}
		require.NoError(f, replica.Snapshot(f.Ctx))

		other := must(state.Open(f.Ctx, f.client(), "text", &late, state.Config{}))
		require.NoError(f, other.Read(f.Ctx, func() { assert.True(f, bytes.Equal(first.b, late.b)) }))
	})
}

func TestLimitFitsTheMetadataOfClients(t *testing.T) {
	// A limit below the supported one saves creating hundreds of topics.
	runLimited(t, 16<<10, func(f *limited) {
		for i := range 10 {
			f.Create(fmt.Sprint("topic-", i), stele.TopicConfig{Properties: strings.Repeat("x", 4000)})
		}
		require.Len(f, must(f.client().ListTopics(f.Ctx)), 11)
	})
}

func TestLimitCutsBatchesThatWereWrittenWithoutIt(t *testing.T) {
	longtest.SkipSlow(t)
	runLimited(t, transport.DefaultMaxFrame, func(f *limited) {
		f.Create("child", stele.TopicConfig{})
		f.Create("large", stele.TopicConfig{})
		f.Create("table", stele.TopicConfig{Compact: true})
		require.NoError(f, f.Current().Attach(f.Ctx, "t", "child", stele.AttachConfig{Delay: 20 * time.Second}))
		large := f.noise(mib)
		f.Write("large", 0, large)

		// Each call makes one batch. Compaction leaves a gap in it.
		want := f.many(mib + mib/4)
		want[1].Key = want[2].Key
		compacted := slices.Delete(slices.Clone(want), 1, 2)
		f.OK(f.Current().Accept(f.Ctx, "t", want...))
		f.OK(f.Current().Accept(f.Ctx, "table", want...))
		for f.Via = range f.Len() {
			f.holds("t", want...)
			f.holds("table", want...)
		}
		f.saveCommit("t")
		f.saveCommit("table")
		f.saveCommit("large")

		f.restartWith(mib)
		f.Use(f.client())
		f.holds("large", large)
		f.holds("child", want...)
		require.NoError(f, f.Current().CompactTopic(f.Ctx, "table"))
		f.holds("table", compacted...)

		restore := func(topic string) error {
			var file bytes.Buffer
			f.OK(backup.Write(f.Ctx, f.Current(), &file, backup.Config{Topics: []string{topic}}))
			cfg := backup.RestoreConfig{Rename: map[string]string{topic: topic + "2"}, NoAttachments: true}
			return errOf(backup.Restore(f.Ctx, f.Current(), cfg, &file))
		}
		f.refused(restore("large"))
		for _, topic := range []string{"t", "table"} {
			require.NoError(f, restore(topic))
			restored := f.Read(topic + "2")
			for i := range restored {
				restored[i].Topic = topic
			}
			require.True(f, assert.ObjectsAreEqual(f.Read(topic), restored), "%s was restored with other records", topic)
		}
	})
}
