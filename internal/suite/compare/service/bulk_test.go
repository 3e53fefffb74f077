//go:build integration

package service

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/topic/kv"
)

// Some faults harm only the calls that keep a link busy for long. The service's records are too small for that, so each
// of these events has a client of its own, which makes a few large calls while the service runs as usual.

const (
	// bulkClient is the name of that client, since it connects before those of the service.
	bulkClient = "client-0"
	// bulkPatience is how long that client waits for a call without a deadline.
	bulkPatience = 20 * time.Second

	// A partition of the backlog needs more than bulkPatience of a link that crawls.
	backlogRecords = 8
	// uploadBytes takes long enough on the client's link for the transport to report progress.
	uploadBytes = 900 << 10
)

// drawBulkEvent has random numbers of its own, so that it changes no other choice of a seed.
func drawBulkEvent(s scenario) (_ event, drawn bool) {
	random := rand.New(rand.NewPCG(s.seed, 2000))
	e := event{
		kind:    oneOf(random, crawl, crawlingPath, fullDisks),
		machine: random.IntN(s.members),
		length:  bulkPatience,
	}
	return e, random.IntN(5) == 0
}

func (c *cluster) hasEvent(kind eventKind) bool {
	return slices.ContainsFunc(c.events, func(e event) bool { return e.kind == kind })
}

// crawling returns a link of 256 kbit/s.
func crawling(delay time.Duration) pipenet.Link {
	return pipenet.Link{Delay: delay, BitsPerSecond: 256_000, PacketBytes: 1460}
}

func (c *cluster) bulkLink() pipenet.Link {
	return pipenet.Link{Delay: c.clientDelay, BitsPerSecond: 50_000_000}
}

// prepareBulkEvent returns the steps of the scenario's bulk event, if any. It must run while the disks are still fast.
func (c *cluster) prepareBulkEvent() (begin, end func()) {
	switch {
	case c.hasEvent(crawl):
		return c.prepareCrawl(c.events[0].machine)
	case c.hasEvent(crawlingPath):
		return c.prepareCrawlingPath()
	case c.hasEvent(fullDisks):
		return c.prepareFullDisks()
	}
	return nil, nil
}

func (c *cluster) connectBulkClient() *stele.Node {
	client := c.Connect(func(cfg *stele.ClientConfig) { cfg.Logger = c.logger() })
	c.network.SetLink(bulkClient, c.bulkLink())
	return client
}

// patiently records a call that has no deadline, and that fails if it takes bulkPatience.
func (c *cluster) patiently(feature string, call func(context.Context) error) {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	defer time.AfterFunc(bulkPatience, cancel).Stop()

	c.ledger.call(feature, func(int) error { return call(ctx) })
}

// prepareCrawl writes a backlog, which the client reads while the link of a member crawls. Each member leads one of its
// partitions, so one reader begins at that member.
func (c *cluster) prepareCrawl(member int) (begin, end func()) {
	partitions := uint32(c.members)
	_, err := c.Node(0).CreateTopic(c.ctx, "backlog", stele.TopicConfig{Partitions: partitions})
	require.NoError(c.t, err)

	producer, err := c.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(c.t, err)
	for i := range partitions * backlogRecords {
		_, err := producer.ProduceTo(c.ctx, "backlog", i%partitions, stele.Record{Value: valueOf(int(i), largeBytes)})
		require.NoError(c.t, err)
	}

	client := c.connectBulkClient()
	name := c.Node(member).Name()

	begin = func() {
		c.network.SetLink(name, crawling(c.memberDelay))
		for partition := range partitions {
			c.running.Go(func() {
				c.patiently("read-backlog", func(ctx context.Context) error { return readBacklog(ctx, client, partition) })
			})
		}
	}
	return begin, func() { c.network.SetLink(name, pipenet.Link{Delay: c.memberDelay}) }
}

func readBacklog(ctx context.Context, node *stele.Node, partition uint32) error {
	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "backlog", Partition: partition}, stele.FromStart())
	if err != nil {
		return err
	}
	defer reader.Close()

	for read := 0; read < backlogRecords; {
		records, err := reader.Fetch(ctx, 1<<20)
		if err != nil {
			return err
		}
		for records.Next() {
			read++
		}
	}
	return nil
}

// prepareCrawlingPath lets the client read a large value while its own link crawls. Later it keeps reading that value,
// while only the path from the replica that it prefers crawls.
func (c *cluster) prepareCrawlingPath() (begin, end func()) {
	store, err := kv.Open(c.ctx, c.connectBulkClient(), "documents", storeConfig)
	require.NoError(c.t, err)
	_, err = store.Put(c.ctx, "document", valueOf(0, largeBytes))
	require.NoError(c.t, err)

	get := func(ctx context.Context) error {
		_, err := store.Get(ctx, "document")
		return err
	}
	require.NoError(c.t, get(c.ctx))

	c.network.SetLink(bulkClient, crawling(c.clientDelay))
	_ = get(c.ctx) // a release may fail on such a link
	c.network.SetLink(bulkClient, c.bulkLink())

	var source string
	begin = func() {
		source = c.busiestSenderTo(bulkClient, func() { c.patiently("get-document", get) })
		c.network.SetPath(source, bulkClient, crawling(0))

		// The number of calls is fixed, or a faster build would seem to send too much.
		c.running.Go(func() {
			for range 24 {
				c.patiently("get-document", get)
				time.Sleep(time.Second / 2)
			}
		})
	}
	return begin, func() { c.network.SetPath(source, bulkClient, pipenet.Link{}) }
}

// busiestSenderTo returns the member that sends the most to a client during a call.
func (c *cluster) busiestSenderTo(client string, call func()) string {
	sent := make([]int64, c.members)
	for member := range sent {
		sent[member] = -c.network.PathTraffic(fmt.Sprint("node-", member), client)
	}
	call()
	for member := range sent {
		sent[member] += c.network.PathTraffic(fmt.Sprint("node-", member), client)
	}
	return fmt.Sprint("node-", slices.Index(sent, slices.Max(sent)))
}

// prepareFullDisks lets the client write a large record while all disks are full. The write cannot succeed, so its
// figures are those of the refusal, which is all that tells its caller to stop.
func (c *cluster) prepareFullDisks() (begin, end func()) {
	_, err := c.Node(0).CreateTopic(c.ctx, "uploads", stele.TopicConfig{Partitions: 1})
	require.NoError(c.t, err)
	producer, err := c.connectBulkClient().NewProducer(stele.ProducerConfig{})
	require.NoError(c.t, err)
	_, err = producer.Produce(c.ctx, "uploads", stele.Record{})
	require.NoError(c.t, err)

	refuse := func(ctx context.Context) error {
		_, err := producer.Produce(ctx, "uploads", stele.Record{Value: valueOf(0, uploadBytes)})
		if ctx.Err() != nil || err == nil {
			return errors.New("the write was not refused")
		}
		return nil
	}

	var upload sync.WaitGroup
	begin = func() {
		for member := range c.members {
			c.FillDisk(member)
		}
		upload.Go(func() { c.patiently("refuse-upload", refuse) })
	}
	end = func() {
		upload.Wait() // the record would occupy the slow disks for the rest of the run
		for member := range c.members {
			c.FreeDisk(member)
		}
	}
	return begin, end
}
