package main

import (
	"context"
	"strconv"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic"
)

// traceHook returns a Config.Trace that records a span for each operation inside a
// trace. Others, such as the background fetches of consumers, are left out.
//
// The hook must not block, so the provider must export in batches.
func traceHook(provider trace.TracerProvider) topic.Trace {
	tracer := provider.Tracer("github.com/stelelog/stele")
	return func(ctx context.Context, op stele.Operation) (context.Context, func(error)) {
		if !trace.SpanContextFromContext(ctx).IsValid() {
			return ctx, nil
		}

		ctx, span := tracer.Start(ctx, op.Name+" "+op.Topic, trace.WithAttributes(
			attribute.String("messaging.system", "stele"),
			attribute.String("messaging.operation.name", op.Name),
			attribute.String("messaging.destination.name", op.Topic),
		))
		if op.Partition >= 0 {
			span.SetAttributes(attribute.String("messaging.destination.partition.id", strconv.Itoa(op.Partition)))
		}
		if op.Consumer != "" {
			span.SetAttributes(
				attribute.String("messaging.consumer.group.name", op.Consumer),
				attribute.Int64("messaging.stele.offset", int64(op.Offset)),
			)
		}
		if op.Records > 0 {
			span.SetAttributes(attribute.Int("messaging.batch.message_count", op.Records))
		}

		return ctx, func(err error) {
			if err != nil {
				span.SetStatus(codes.Error, err.Error())
			}
			span.End()
		}
	}
}

// traceContext is a Config.Propagator that uses the headers of W3C Trace Context.
type traceContext struct{}

func (traceContext) Inject(ctx context.Context) (headers []stele.Header) {
	carrier := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, carrier)
	for key, value := range carrier {
		headers = append(headers, stele.Header{Key: key, Value: []byte(value)})
	}
	return headers
}

func (traceContext) Extract(ctx context.Context, headers []stele.Header) context.Context {
	carrier := propagation.MapCarrier{}
	for _, h := range headers {
		carrier[h.Key] = string(h.Value)
	}
	return propagation.TraceContext{}.Extract(ctx, carrier)
}
