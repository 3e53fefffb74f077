package main

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/stelelog/stele"
)

func TestOneTraceFromProducerToConsumer(t *testing.T) {
	exporter := tracetest.NewInMemoryExporter()
	require.NoError(t, run(t.Context(), t.TempDir(), sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter))))

	spans := map[string]tracetest.SpanStub{}
	for _, s := range exporter.GetSpans() {
		spans[s.Name] = s
	}
	require.Len(t, spans, 5)
	for child, parent := range map[string]string{
		"produce orders": "checkout", "commit orders": "produce orders", "process orders": "produce orders", "ship": "process orders",
	} {
		require.True(t, spans[child].Parent.IsValid(), child)
		require.Equal(t, spans[parent].SpanContext.SpanID(), spans[child].Parent.SpanID(), child)
	}
	require.Subset(t, spans["commit orders"].Attributes, []attribute.KeyValue{
		attribute.String("messaging.destination.partition.id", "0"), attribute.Int("messaging.batch.message_count", 1),
	})
}

func TestFailureSetsTheStatus(t *testing.T) {
	exporter := tracetest.NewInMemoryExporter()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter))
	ctx, _ := provider.Tracer("test").Start(t.Context(), "request")
	_, end := traceHook(provider)(ctx, stele.Operation{Name: "produce", Topic: "orders"})
	end(errors.New("disk full"))
	require.Equal(t, sdktrace.Status{Code: codes.Error, Description: "disk full"}, exporter.GetSpans()[0].Status)
}
