//go:build integration

package longwork

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
)

var calls = []operation{
	{"redrive", setup{length: time.Minute}, redriving},
	{"large Produce", farClient, producingLarge},
	{"large Put", farClient, puttingLarge},
	{"large Get", farClient, gettingLarge},
}

// redriving sends dead letters back with a slow filter. They fill several batches.
func redriving(c *cluster) work {
	const letters = 60
	const letterBytes = 32 << 10
	c.create("jobs", stele.TopicConfig{})
	c.create("dead", stele.TopicConfig{})
	jobs := must(c.app.CreateQueue(c.call(), "jobs", "workers", stele.QueueConfig{DeadLetter: "dead"}))(c)

	enqueue := func() { must(c.producer.Produce(c.call(), "jobs", stele.Record{Value: noise(letterBytes)}))(c) }
	for range letters {
		enqueue()
		require.NoError(c.t, jobs.Reject(c.call(), must(jobs.Receive(c.call(), 1))(c)...))
	}
	require.NoError(c.t, c.until(c.call(), func() bool { return must(jobs.CountLetters(c.call()))(c) == letters }))

	return work{
		run: func(ctx context.Context) error {
			_, err := jobs.RedriveIf(ctx, func(queue.DeadLetter) bool { return sleep(ctx, c.length/letters) == nil })
			return err
		},
		check: func() {
			require.Zero(c.t, must(jobs.CountLetters(c.call()))(c))

			copies := map[string]int{}
			for _, r := range feature.On(c.t, c.app).ReadRaw("jobs") {
				copies[string(r.Value)]++
			}
			for _, letter := range c.read(c.app, "dead") {
				require.Equal(c.t, 2, copies[string(letter.Value)], "a letter must return once")
			}
		},
		write: func(int) { enqueue() },
	}
}

// farClient has a call that takes half a minute of its link.
var farClient = setup{
	length: 30 * time.Second,
	links:  true,
}

const largeBytes = 900 << 10

// connectFar returns a second client, and a function that makes its link thin.
func (c *cluster) connectFar() (_ *stele.Node, narrow func()) {
	node := c.Connect()
	return node, func() {
		c.network.SetLink(node.Name(), pipenet.Link{Delay: 100 * time.Millisecond, BitsPerSecond: 256_000})
	}
}

// patiently calls f with a deadline that outlasts the test, since a call without any gives up by itself.
func patiently(f func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		return f(ctx)
	}
}

func producingLarge(c *cluster) work {
	const images = "images"
	c.create(images, stele.TopicConfig{})
	value := noise(largeBytes)

	far, narrow := c.connectFar()
	producer := must(far.NewProducer(stele.ProducerConfig{}))(c)
	narrow()

	return work{
		run: patiently(func(ctx context.Context) error {
			_, err := producer.Produce(ctx, images, stele.Record{Value: value})
			return err
		}),
		check: func() {
			others := func(r stele.TopicRecord) bool { return !bytes.Equal(r.Value, value) }
			require.Equal(c.t, 1, len(slices.DeleteFunc(c.read(c.app, images), others)))
		},
		write: func(int) { must(c.producer.Produce(c.call(), images, stele.Record{Value: noise(16)}))(c) },
	}
}

// openImages opens a store on the near client, and on a far one.
func (c *cluster) openImages() (near, far *kv.Store) {
	near = must(kv.Open(c.call(), c.app, "images", kv.Config{}))(c)

	node, narrow := c.connectFar()
	far = must(kv.Open(c.call(), node, "images", kv.Config{}))(c)
	narrow()
	return near, far
}

func puttingLarge(c *cluster) work {
	near, far := c.openImages()
	value := noise(largeBytes)

	return work{
		run: patiently(func(ctx context.Context) error {
			_, err := far.Put(ctx, "large", value)
			return err
		}),
		check: func() { require.True(c.t, bytes.Equal(value, must(near.Get(c.call(), "large"))(c).Value)) },
		write: func(int) { must(near.Put(c.call(), "small", noise(16)))(c) },
	}
}

func gettingLarge(c *cluster) work {
	near, far := c.openImages()
	value := noise(largeBytes)
	must(near.Put(c.call(), "large", value))(c)

	var got kv.Entry
	return work{
		run: patiently(func(ctx context.Context) (err error) {
			got, err = far.Get(ctx, "large")
			return err
		}),
		check: func() { require.True(c.t, bytes.Equal(value, got.Value)) },
		write: func(int) { must(near.Put(c.call(), "small", noise(16)))(c) },
	}
}
