//go:build integration

package clienttest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// nearby is the round trip between two machines in one region.
const nearby = 2 * time.Millisecond

// A region is three members and their clients on the TCP transport, with instant disks. The address of
// each machine is its name.
type region struct {
	*topictest.Cluster
	t   *testing.T
	ctx context.Context
	net pipenet.Network
}

// inRegion runs f in virtual time, with the same round trip between all machines.
func inRegion(t *testing.T, roundTrip time.Duration, f func(t *testing.T, r *region)) {
	virtual.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()

		r := &region{t: t, ctx: ctx}
		connect := func(name, _ string) transport.Transport {
			r.net.SetLink(name, pipenet.Link{Delay: roundTrip / 4})
			return must(transport.NewTCP(transport.TCPConfig{Listener: r.net.Listen(name), Dialer: r.net.DialFrom(name)}))
		}
		r.Cluster = topictest.StartOn(t, 3, connect, func(cfg *stele.Config) { cfg.Tick = 0 })
		f(t, r)
	})
}

// backlog creates the topic "orders" with batches of one record, and returns the bytes of their values.
// Only leaders serve a client's reads, so one replica is enough.
func (r *region) backlog(partitions uint32, batches, batchBytes int) int {
	must(r.Node(0).CreateTopic(r.ctx, "orders", stele.TopicConfig{Partitions: partitions, Replicas: 1}))
	producer := must(r.Node(0).NewProducer(stele.ProducerConfig{Codec: stele.CodecNone}))
	record := stele.Record{Value: make([]byte, batchBytes)}

	var writers sync.WaitGroup
	for p := range partitions {
		writers.Go(func() {
			for range batches {
				assert.NoError(r.t, errOf(producer.ProduceTo(r.ctx, "orders", p, record)))
			}
		})
	}
	writers.Wait()
	return int(partitions) * batches * batchBytes
}

// consume reads so many bytes of values in a group, and returns the time from the first record to the last.
func (r *region) consume(n *stele.Node, bytes int) time.Duration {
	consumer := must(n.NewConsumer(r.ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
	var first time.Time
	for bytes > 0 {
		for _, record := range must(consumer.Poll(r.ctx)) {
			bytes -= len(record.Value)
		}
		if first.IsZero() {
			first = time.Now()
		}
	}
	return time.Since(first)
}

func TestAClientReadsABacklogOfManyPartitionsQuickly(t *testing.T) {
	longtest.SkipSlow(t)
	inRegion(t, nearby, func(t *testing.T, r *region) {
		bytes := r.backlog(96, 24, 15<<10)
		client := r.Connect()
		check := func(reader string, took time.Duration) {
			rate := float64(bytes) / mib / took.Seconds()
			t.Logf("%s: %.0f MiB/s", reader, rate)
			assert.GreaterOrEqual(t, rate, 200.0, reader)
		}

		check("group", r.consume(client, bytes))

		// The consumer is still open, so this reader has only half of the budget.
		began := time.Now()
		require.Len(t, readAll(r.ctx, t, client, "orders"), 96*24)
		check("topic reader", time.Since(began))
	})
}

func TestRecordsOfManyPartitionsReachAClientPromptly(t *testing.T) {
	longtest.SkipSlow(t)
	const partitions, records, interval = 96, 2000, 200 * time.Microsecond
	inRegion(t, nearby, func(t *testing.T, r *region) {
		must(r.Node(0).CreateTopic(r.ctx, "orders", stele.TopicConfig{Partitions: partitions}))
		producer := must(r.Connect().NewProducer(stele.ProducerConfig{}))
		consumer := must(r.Connect().NewConsumer(r.ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))

		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(r.ctx)
		defer cancel()

		began := time.Now()
		delays := make(chan time.Duration, records)
		running.Go(func() {
			defer close(delays)
			_ = consumer.Run(ctx, func(_ context.Context, record stele.ConsumerRecord) error {
				delays <- time.Since(began) - must(time.ParseDuration(string(record.Value)))
				return nil
			})
		})

		// send returns the sorted delays of n independent calls.
		send := func(n int, partition func(i int) int) (all []time.Duration) {
			for i := range n {
				p := uint32(partition(i))
				running.Go(func() { assert.NoError(t, errOf(producer.ProduceTo(r.ctx, "orders", p, record(time.Since(began))))) })
				time.Sleep(interval)
			}
			for range n {
				delay, ok := <-delays
				require.True(t, ok, "Run has ended")
				all = append(all, delay)
			}
			slices.Sort(all)
			return all
		}
		send(partitions, func(i int) int { return i }) // the group has started on each partition

		random := rand.New(rand.NewPCG(1, 1))
		p99 := send(records, func(int) int { return random.IntN(partitions) })[records*99/100]
		t.Logf("p99: %v", p99)
		require.LessOrEqual(t, p99, 20*time.Millisecond)
	})
}

func TestReadsDoNotFloodAThinLink(t *testing.T) {
	longtest.SkipSlow(t)
	for _, c := range []struct {
		megabits            int64
		partitions          uint32
		batches, batchBytes int
		wait                time.Duration // of another call: at least the time of one read from each member
	}{
		{10, 96, 6, 16 << 10, time.Second},
		{10, 12, 1, 1000 << 10, 3 * time.Second},
		{1, 96, 2, 16 << 10, 2 * time.Second},
	} {
		t.Run(fmt.Sprintf("%d Mbit, batches of %d B", c.megabits, c.batchBytes), func(t *testing.T) {
			inRegion(t, nearby, func(t *testing.T, r *region) {
				bytes := r.backlog(c.partitions, c.batches, c.batchBytes)
				client := r.Connect()
				r.net.SetLink(client.Name(), pipenet.Link{Delay: nearby / 4, BitsPerSecond: c.megabits * 1e6})

				done := make(chan time.Duration, 1)
				go func() { done <- r.consume(client, bytes) }()
				var longest time.Duration
				for ; len(done) == 0; time.Sleep(100 * time.Millisecond) {
					began := time.Now()
					must(client.ListTopics(r.ctx))
					longest = max(longest, time.Since(began))
				}

				_, received := r.net.Traffic(client.Name())
				ratio := float64(received) / float64(bytes)
				t.Logf("%v for %.3f times the records' bytes; another call took up to %v", <-done, ratio, longest)
				assert.Less(t, ratio, 1.05, "nothing is read twice")
				assert.Less(t, longest, c.wait)
			})
		})
	}
}

// storeClients returns the store "app" on n new clients. Its key "key" has a value of valueBytes.
func (r *region) storeClients(n, valueBytes int) (stores []*kv.Store) {
	must(must(kv.Open(r.ctx, r.Node(0), "app", kv.Config{})).Put(r.ctx, "key", make([]byte, valueBytes)))
	for range n {
		stores = append(stores, must(kv.Open(r.ctx, r.Connect(), "app", kv.Config{})))
	}
	return stores
}

// keepGetting makes each client start two overlapping calls every second, and returns the longest of the last second.
func (r *region) keepGetting(stores []*kv.Store, seconds int) time.Duration {
	took := make([]time.Duration, 2*len(stores))
	for range seconds {
		var calls sync.WaitGroup
		for i := range took {
			calls.Go(func() {
				began := time.Now()
				assert.NoError(r.t, errOf(stores[i/2].Get(r.ctx, "key")))
				took[i] = time.Since(began)
			})
		}
		time.Sleep(time.Second)
		calls.Wait()
	}
	return slices.Max(took)
}

func TestClientsLeaveOnlyAFarReplica(t *testing.T) {
	longtest.SkipSlow(t)
	const valueBytes = 8 << 10
	inRegion(t, nearby, func(t *testing.T, r *region) {
		stores := r.storeClients(12, valueBytes)

		// servers returns the member that sends each client its value.
		servers := func() (members []int) {
			for _, store := range stores {
				var sent [3]int64
				for i := range sent {
					sent[i], _ = r.net.Traffic(r.Node(i).Name())
				}
				must(store.Get(r.ctx, "key"))
				for i, before := range sent {
					if after, _ := r.net.Traffic(r.Node(i).Name()); after-before >= valueBytes {
						members = append(members, i)
					}
				}
			}
			return members
		}

		r.keepGetting(stores, 1)
		spread := servers()
		require.Len(t, spread, len(stores))
		usual := r.keepGetting(stores, 12)
		require.Equal(t, spread, servers(), "equally near replicas keep their clients")

		leader := r.Leader("_stele.kv.app", 0)
		followers := slices.DeleteFunc(spread, func(i int) bool { return i == leader })
		require.NotEmpty(t, followers)
		r.net.SetLink(r.Node(followers[0]).Name(), pipenet.Link{Delay: 30 * time.Millisecond})
		require.Greater(t, r.keepGetting(stores, 1), 120*time.Millisecond)

		took := r.keepGetting(stores, 12)
		t.Logf("the slowest call takes %v, and took %v while all replicas were near", took, usual)
		require.Less(t, took, 16*time.Millisecond, "no call waits for the far replica, even for the shortest head start")
	})
}

func TestManyWorkersChangePartitionsRarelyButNeglectNone(t *testing.T) {
	longtest.SkipSlow(t)
	const workers, jobs = 128, 5000 // jobs in each of two partitions

	inRegion(t, nearby, func(t *testing.T, r *region) {
		must(r.Node(0).CreateTopic(r.ctx, "jobs", stele.TopicConfig{Partitions: 2, Replicas: 1}))
		q := must(r.Connect().CreateQueue(r.ctx, "jobs", "workers", stele.QueueConfig{}))
		producer := must(r.Node(0).NewProducer(stele.ProducerConfig{}))
		for p := range uint32(2) {
			must(producer.ProduceTo(r.ctx, "jobs", p, make([]stele.Record, jobs)...))
		}

		ctx, cancel := context.WithCancel(r.ctx)
		defer cancel()
		var mu sync.Mutex
		var handled [2]int
		var lead int // the most jobs by which one partition was ahead
		require.NoError(t, q.Work(ctx, queue.WorkConfig{Workers: workers}, func(_ context.Context, m stele.QueueMessage) error {
			mu.Lock()
			defer mu.Unlock()

			handled[m.Partition]++
			lead = max(lead, handled[m.Partition]-handled[1-m.Partition])
			if handled == [2]int{jobs, jobs} {
				cancel()
			}
			return nil
		}))

		// Each change of partition costs the workers a round, so a turn lasts 16 rounds. Turns overlap by a round.
		// In the first turn, a worker takes single jobs for 8 rounds, and then pairs.
		require.InDelta(t, (8+2*8)*workers, lead, 2*workers)
	})
}

// A store that is only read goes to sleep now and then, even while its leader confirms a read.
func TestReadsOnAFollowerNeverWaitForAHeartbeat(t *testing.T) {
	inRegion(t, nearby, func(t *testing.T, r *region) {
		r.storeClients(1, 1)
		follower := r.Node((r.Leader("_stele.kv.app", 0) + 1) % 3)
		store := must(kv.Open(r.ctx, follower, "app", kv.Config{}))
		must(store.Get(r.ctx, "key"))

		for range 1000 {
			began := time.Now()
			must(store.Get(r.ctx, "key"))
			require.Less(t, time.Since(began), 2*nearby, "it takes one round trip")
			time.Sleep(130 * time.Microsecond) // so that the ticks meet each phase of a read
		}
	})
}
