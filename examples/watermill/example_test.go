package watermill_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/watermill"
)

func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)

	bounded := stele.TopicConfig{Retention: stele.Retention{Bytes: 1 << 30}}
	publisher, err := watermill.NewPublisher(node, watermill.PublisherConfig{Topic: bounded})
	check(err)
	defer publisher.Close()
	check(publisher.Publish("orders", message.NewMessage("order-1", []byte("paid"))))

	subscriber := watermill.NewSubscriber(node, watermill.SubscriberConfig{Consumer: stele.ConsumerConfig{Group: "billing"}})
	defer subscriber.Close()
	messages, err := subscriber.Subscribe(ctx, "orders")
	check(err)
	m := <-messages
	fmt.Printf("%s: %s\n", m.UUID, m.Payload)
	m.Ack()
	// Output: order-1: paid
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
