//go:build integration

package clienttest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

const (
	// idlePartitions gives each member a partition to lead.
	idlePartitions = 3
	// goesQuiet is the time after which a new client is quiet, and its short polls have ended.
	goesQuiet = 25 * time.Second
)

var (
	shortPath = path{link: pipenet.Link{Delay: 250 * time.Microsecond}} // a round trip of 1 ms
	blackHole = pipenet.Link{BlackHole: true}
)

// An idleCluster has a topic "jobs" with a queue "work".
type idleCluster struct {
	*wan
	ctx      context.Context
	running  sync.WaitGroup
	producer *stele.Producer // on the first member
	started  chan stele.QueueMessage
}

func onIdleCluster(t *testing.T, version uint64, f func(t *testing.T, c *idleCluster)) {
	onWAN(t, func(t *testing.T, w *wan) {
		w.version = version
		w.start([3]path{shortPath, shortPath, shortPath})
		w.awaitInSync("start", time.Minute, w.members[:]...)

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		c := &idleCluster{wan: w, ctx: ctx, started: make(chan stele.QueueMessage, 64)}
		defer c.running.Wait()
		defer cancel()

		first := w.members[0]
		must(first.CreateTopic(ctx, "jobs", stele.TopicConfig{Partitions: idlePartitions}))
		must(first.CreateQueue(ctx, "jobs", "work", stele.QueueConfig{}))
		c.producer = must(first.NewProducer(stele.ProducerConfig{}))
		f(t, c)
	})
}

// An idleClient counts the packets of its connections. Each is a call, a response or a ping.
type idleClient struct {
	*stele.Node
	sent, received atomic.Int64
	topics         chan string // that were created
}

type countedConn struct {
	net.Conn
	client *idleClient
}

func (c countedConn) Read(b []byte) (int, error) {
	defer c.client.received.Add(1)
	return c.Conn.Read(b)
}

func (c countedConn) Write(b []byte) (int, error) {
	c.client.sent.Add(1)
	return c.Conn.Write(b)
}

func (c *idleCluster) client(name string) *idleClient {
	client := &idleClient{topics: make(chan string, 8)}
	dial := c.dialer(name, shortPath)

	client.Node = must(stele.Connect(c.ctx, stele.ClientConfig{
		Addrs:  wanAddrs,
		TLS:    c.issue("client"),
		Secret: wanSecret,
		Logger: zap.NewNop(),
		Events: stele.Events{TopicCreated: func(t stele.Topic) { client.topics <- t.Name }},
		Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return countedConn{conn, client}, nil
		},
	}))
	c.t.Cleanup(client.Abort)
	return client
}

// worker starts a client that passes its jobs to started.
func (c *idleCluster) worker(name string) *idleClient {
	client := c.client(name)
	queue := must(client.OpenQueue(c.ctx, "jobs", "work"))
	c.running.Go(func() {
		_ = queue.Run(c.ctx, func(_ context.Context, m stele.QueueMessage) error {
			c.started <- m
			return nil
		})
	})
	return client
}

// runJobs produces a job for each partition, and returns how long it takes until all have started.
func (c *idleCluster) runJobs() time.Duration {
	began := time.Now()
	for p := range uint32(idlePartitions) {
		c.running.Go(func() { _, _ = c.producer.ProduceTo(c.ctx, "jobs", p, record(p)) })
	}

	for range idlePartitions {
		select {
		case m := <-c.started:
			require.EqualValues(c.t, 1, m.Attempt)
		case <-c.ctx.Done():
			require.FailNow(c.t, "a job has not started")
		}
	}
	return time.Since(began)
}

// perMinute waits for a minute, and returns the packets that each client has sent and received meanwhile.
func perMinute(clients ...*idleClient) (sent, received []int64) {
	for _, c := range clients {
		c.sent.Store(0)
		c.received.Store(0)
	}
	virtual.Sleep(time.Minute)

	for _, c := range clients {
		sent = append(sent, c.sent.Load())
		received = append(received, c.received.Load())
	}
	return sent, received
}

// until returns how long it takes for cond to hold.
func (c *idleCluster) until(what string, cond func() bool) time.Duration {
	began := time.Now()
	eventually(c.ctx, c.t, what, cond)
	c.t.Logf("%s after %v", what, time.Since(began))
	return time.Since(began)
}

func TestAnIdleWorkerCostsLittleAndStaysPrompt(t *testing.T) {
	onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
		worker := c.worker("worker")
		virtual.Sleep(goesQuiet)

		// Each member gets a watch, a probe, a wait for jobs and up to three pings, and one the poll for metadata.
		sent, received := perMinute(worker)
		t.Logf("sent %d and received %d packets in a minute", sent[0], received[0])
		require.LessOrEqual(t, sent[0], int64(3*6+1))
		require.LessOrEqual(t, received[0], 3*30+sent[0])
		require.Equal(t, stele.Ready, worker.Readiness().Code)

		require.Less(t, c.runJobs(), 50*time.Millisecond)

		began := time.Now()
		must(c.members[0].CreateTopic(c.ctx, "news", stele.TopicConfig{}))
		require.Equal(t, "news", <-worker.topics)
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestAnIdleWorkerFindsNewPartitionsAtOnce(t *testing.T) {
	onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
		c.worker("worker")
		virtual.Sleep(goesQuiet)

		must(c.members[0].AddPartitions(c.ctx, "jobs", idlePartitions+1))
		must(c.producer.ProduceTo(c.ctx, "jobs", idlePartitions, record(0)))
		began := time.Now()
		<-c.started
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestIdleReadersStopProbingToo(t *testing.T) {
	longtest.SkipSlow(t)
	onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
		bare := c.client("bare")

		reader := c.client("reader")
		records := must(reader.NewReader(c.ctx, stele.TopicPartition{Topic: "jobs"}, stele.FromStart()))
		c.running.Go(func() { _, _ = records.Fetch(c.ctx, 1) })

		consumer := c.client("consumer")
		group := must(consumer.NewConsumer(c.ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"jobs"}}))
		c.running.Go(func() { _ = group.Run(c.ctx, func(context.Context, stele.ConsumerRecord) error { return nil }) })

		watcher := c.client("watcher")
		store := must(kv.Open(c.ctx, watcher.Node, "app", kv.Config{}))
		from := must(store.Revision(c.ctx))
		c.running.Go(func() {
			for range store.Watch(c.ctx, "", from) {
			}
		})

		virtual.Sleep(goesQuiet)
		sent, received := perMinute(bare, reader, consumer, watcher)
		t.Logf("sent %d and received %d packets in a minute", sent, received)

		// Rounds of probes alone would be 180 calls.
		for _, packets := range sent {
			require.Less(t, packets, int64(100))
		}
	})
}

func TestClientsStayAwakeUntilTheClusterIsUpgraded(t *testing.T) {
	longtest.SkipSlow(t)
	onIdleCluster(t, since.IdleClients-1, func(t *testing.T, c *idleCluster) {
		worker := c.worker("worker")
		virtual.Sleep(goesQuiet)

		sent, received := perMinute(worker)
		t.Logf("sent %d and received %d packets in a minute", sent[0], received[0])
		require.GreaterOrEqual(t, sent[0], int64(3*60))
		require.Less(t, c.runJobs(), 50*time.Millisecond)
	})
}

func TestAnIdleWorkerLeavesALeaderThatFails(t *testing.T) {
	longtest.SkipSlow(t)
	faults := map[string]struct {
		cause func(c *idleCluster)
		limit time.Duration
	}{
		"silent": {func(c *idleCluster) { c.net.SetLink("c:1", blackHole) }, 5 * time.Second},
		// An election takes up to 1 s, and so does a second after a split vote. The producer and the worker each retry every 500 ms.
		"crashed": {func(c *idleCluster) { c.members[2].Abort() }, 3 * time.Second},
		"closed":  {func(c *idleCluster) { _ = c.members[2].Close(c.ctx) }, time.Second},
		"cut off from the members": {func(c *idleCluster) {
			for _, other := range wanAddrs[:2] {
				c.net.SetPath("c:1", other, blackHole)
				c.net.SetPath(other, "c:1", blackHole)
			}
		}, 5 * time.Second},
		"cut off from the worker": {func(c *idleCluster) { c.net.SetPath("c:1", "worker:1", blackHole) }, 6 * time.Second},
	}

	for name, fault := range faults {
		// The fault comes at different points between two pings.
		for _, phase := range []time.Duration{0, 700 * time.Millisecond, 1400 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " ", phase), func(t *testing.T) {
				onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
					c.worker("worker")
					virtual.Sleep(goesQuiet + phase)

					fault.cause(c)
					took := c.runJobs()
					t.Logf("the jobs started after %v", took)
					require.Less(t, took, fault.limit)
				})
			})
		}
	}
}

func TestAnIdleClientNoticesASilentMemberAndGoesQuietAgain(t *testing.T) {
	longtest.SkipSlow(t)
	onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
		worker := c.worker("worker")
		producer := must(worker.NewProducer(stele.ProducerConfig{}))
		virtual.Sleep(goesQuiet)

		// Its first calls do not wait for the member.
		c.net.SetLink("c:1", blackHole)
		virtual.Sleep(7 * time.Second)
		require.Equal(t, stele.Ready, worker.Readiness().Code)
		for p := range uint32(idlePartitions) {
			soon(t, "produce", func(ctx context.Context) error { return errOf(producer.ProduceTo(ctx, "jobs", p, record(p))) })
			<-c.started
		}

		virtual.Sleep(time.Minute)
		sent, _ := perMinute(worker)
		require.Less(t, sent[0], int64(30))

		c.net.SetLink("worker:1", blackHole)
		require.Less(t, c.until("not ready", func() bool { return !worker.Readiness().Ready() }), 8*time.Second)

		c.net.SetLink("worker:1", shortPath.link)
		c.until("ready", func() bool { return worker.Readiness().Ready() })
		c.runJobs()
	})
}

func TestIdleWorkersThatHaveVanishedSwallowNoJob(t *testing.T) {
	longtest.SkipSlow(t)
	onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
		const dead = 20 // more than are all told at once
		for i := range dead {
			c.worker(fmt.Sprint("dead", i))
		}
		virtual.Sleep(time.Second)
		c.worker("worker")
		virtual.Sleep(goesQuiet)

		for i := range dead {
			c.net.SetLink(fmt.Sprint("dead", i, ":1"), blackHole)
		}
		require.Less(t, c.runJobs(), 100*time.Millisecond)
	})
}

func TestAnIdleWorkerLearnsThatItsWorkIsGone(t *testing.T) {
	longtest.SkipSlow(t)
	for _, grace := range []time.Duration{0, time.Hour} {
		t.Run(grace.String(), func(t *testing.T) {
			onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
				queue := must(c.client("worker").OpenQueue(c.ctx, "jobs", "work"))
				ended := make(chan error, 1)
				c.running.Go(func() { ended <- errOf(queue.Receive(c.ctx, 1)) })
				virtual.Sleep(goesQuiet)

				require.NoError(t, c.members[0].DeleteTopic(c.ctx, "jobs", stele.WithGrace(grace)))
				require.Less(t, c.until("refused", func() bool { return len(ended) > 0 }), 4*time.Second)
				require.ErrorIs(t, <-ended, stele.ErrRefused)
			})
		})
	}
}

// A member with a full disk applies no metadata, so a poll that it holds would miss every change.
func TestIdleClientsLeaveAMemberWithAFullDisk(t *testing.T) {
	longtest.SkipSlow(t)
	onIdleCluster(t, 0, func(t *testing.T, c *idleCluster) {
		var clients []*idleClient
		for i := range 12 { // each polls a random member
			clients = append(clients, c.client(fmt.Sprint("client", i)))
		}
		virtual.Sleep(goesQuiet)

		c.disks["c"].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite {
				return syscall.ENOSPC
			}
			return nil
		})
		must(c.members[0].CreateTopic(c.ctx, "news", stele.TopicConfig{}))

		took := c.until("all told", func() bool {
			return !slices.ContainsFunc(clients, func(client *idleClient) bool { return len(client.topics) == 0 })
		})
		require.Less(t, took, 10*time.Second)
	})
}
