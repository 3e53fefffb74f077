package kafka_test

import (
	"context"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kafka"
)

// While this program runs, "kcat -b 127.0.0.1:9092 -L" lists its topics.
func ExampleServe() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	node, err := stele.Open(ctx, stele.Config{Dir: "data"})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Shutdown(ctx)

	listener, err := net.Listen("tcp", "127.0.0.1:9092")
	if err == nil {
		err = kafka.Serve(ctx, node, listener, kafka.Config{AutoCreateTopics: true})
	}
	if err != nil {
		log.Print(err)
	}
}
