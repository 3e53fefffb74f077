//go:build integration

package newcomer

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"

	"github.com/stelelog/stele"
)

// errBroken is the failure of a newcomer's own code, such as that of its database.
var errBroken = errors.New("the program's output is broken")

// item matches the name that is unique to each record of an aged topic, and those in program.prints.
var item = regexp.MustCompile(`(orders|emails|events|readme|keys|backup)-\d+`)

// A console stands for whatever a program does with a record. It notes the records that it has been given.
type console struct {
	// obstacle is called before each output. It may block, or panic with errBroken.
	obstacle func()

	mu      sync.Mutex
	batch   []byte // the values that the next output stands for
	handled map[string]bool
}

func (c *console) Println(args ...any) { c.output(fmt.Sprint(args...)) }

func (c *console) Printf(format string, args ...any) (int, error) {
	c.output(fmt.Sprintf(format, args...))
	return 0, nil
}

func (c *console) output(text string) {
	c.mu.Lock()
	text += string(c.batch)
	c.batch = nil
	c.mu.Unlock()

	c.obstacle()

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range item.FindAllString(text, -1) {
		c.handled[name] = true
	}
}

// hold adds a value to the next output, for a program that prints only the size of a batch.
func (c *console) hold(value []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.batch = append(c.batch, value...)
}

func (c *console) hasHandled(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.handled[name]
}

// A watchedNode lets the programs share a cluster, although they use the same names for their groups and queues.
type watchedNode struct {
	*stele.Node
	program string
	console *console
	saved   stele.Cursor // by the program's last run
}

func (n *watchedNode) NewTopicReader(ctx context.Context, cfg stele.TopicReaderConfig) (*stele.TopicReader, error) {
	cfg.Cursor = n.saved
	return n.Node.NewTopicReader(ctx, cfg)
}

func (n *watchedNode) NewConsumer(ctx context.Context, cfg stele.ConsumerConfig) (*stele.Consumer, error) {
	cfg.Group = n.program
	return n.Node.NewConsumer(ctx, cfg)
}

func (n *watchedNode) EnsureQueue(ctx context.Context, topic, _ string, cfg stele.QueueConfig) (*stele.Queue, error) {
	return n.Node.EnsureQueue(ctx, topic, n.program, cfg)
}

func (n *watchedNode) Transform(
	ctx context.Context, cfg stele.ConsumerConfig, handle func(context.Context, *stele.Tx, stele.ConsumerRecord) error,
) error {
	cfg.Group = n.program
	return n.Node.Transform(ctx, cfg, func(ctx context.Context, tx *stele.Tx, record stele.ConsumerRecord) error {
		n.console.output(string(record.Value))
		return handle(ctx, tx, record)
	})
}

type watchedConsumer struct {
	*stele.Consumer
	console *console
}

func (c watchedConsumer) Poll(ctx context.Context) ([]stele.ConsumerRecord, error) {
	records, err := c.Consumer.Poll(ctx)
	for _, record := range records {
		c.console.hold(record.Value)
	}
	return records, err
}

type watchedQueue struct {
	*stele.Queue
	console *console
}

func (q watchedQueue) Receive(ctx context.Context, limit int) ([]stele.QueueMessage, error) {
	jobs, err := q.Queue.Receive(ctx, limit)
	for _, job := range jobs {
		q.console.hold(job.Value)
	}
	return jobs, err
}
