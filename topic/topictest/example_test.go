package topictest_test

import (
	"context"
	"fmt"
	"log"
	"testing"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/topictest"
)

// A record survives the crash of its partition's leader. In a test, pass its own t, and wrap
// the body in synctest.Test so that elections take no real time.
func Example() {
	t, ctx := new(exampleT), context.Background()
	defer func() { t.finish() }()

	c := topictest.Start(t, 3)
	_, err := c.Node(0).EnsureTopic(ctx, "orders", stele.TopicConfig{})
	check(err)
	leader := c.Leader("orders", 0)
	node := c.Node((leader + 1) % 3)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)
	defer producer.Close(ctx)
	_, err = producer.Produce(ctx, "orders", stele.Record{Value: []byte("tea")})
	check(err)

	c.Kill(leader)

	positions, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte("jam")})
	check(err)
	fmt.Println("the next record has offset", positions[0].Offset)
	// Output: the next record has offset 1
}

// An exampleT stands in for the *testing.T that an example lacks.
type exampleT struct {
	testing.TB
	finish func()
}

func (t *exampleT) Helper()                           {}
func (t *exampleT) Cleanup(f func())                  { t.finish = f }
func (t *exampleT) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
