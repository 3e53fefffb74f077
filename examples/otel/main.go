// Otel traces a record from its producer to its consumer with OpenTelemetry, and
// prints the spans. Copy trace.go into your service.
package main

import (
	"context"
	"errors"
	"log"
	"os"

	"go.opentelemetry.io/otel/exporters/stdout/stdouttrace"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/stelelog/stele"
)

func main() {
	ctx := context.Background()
	exporter, err := stdouttrace.New(stdouttrace.WithPrettyPrint())
	if err != nil {
		log.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "stele-otel")
	if err != nil {
		log.Fatal(err)
	}
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter))
	if err := errors.Join(run(ctx, dir, provider), provider.Shutdown(ctx), os.RemoveAll(dir)); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, dir string, provider trace.TracerProvider) error {
	node, err := stele.Open(ctx, stele.Config{Dir: dir, Trace: traceHook(provider)})
	if err != nil {
		return err
	}
	defer node.Close(ctx)
	if _, err := node.CreateTopic(ctx, "orders", stele.TopicConfig{}); err != nil {
		return err
	}
	tracer := provider.Tracer("shop")
	if err := checkout(ctx, node, tracer); err != nil {
		return err
	}
	return ship(ctx, node, tracer)
}

func checkout(ctx context.Context, node *stele.Node, tracer trace.Tracer) error {
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}
	defer producer.Close(ctx)
	ctx, span := tracer.Start(ctx, "checkout")
	defer span.End()
	_, err = producer.Produce(ctx, "orders", stele.Record{Value: []byte("one teapot"), Headers: inject(ctx)})
	return err
}

func ship(ctx context.Context, node *stele.Node, tracer trace.Tracer) error {
	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "shipping", Topics: []string{"orders"}})
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	records, err := consumer.Poll(ctx)
	if err != nil {
		return err
	}
	for _, r := range records {
		_, span := tracer.Start(extract(ctx, r.Headers), "ship", trace.WithSpanKind(trace.SpanKindConsumer))
		log.Printf("shipping %s", r.Value)
		span.End()
	}
	return consumer.Commit(ctx)
}
