//go:build integration

package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// A client's transport has no address, and is not served.
func TestClient(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	h, err := listen("127.0.0.1:0")
	require.NoError(t, err)
	h.node, err = stele.Open(ctx, stele.Config{Dir: t.TempDir(), Transport: h.transport, JournalBytes: 1 << 20, DiskReserve: -1})
	require.NoError(t, err)
	h.serve()
	defer h.abort()

	client, err := stele.Connect(ctx, stele.ClientConfig{Addrs: []string{h.transport.Addr()}, Transport: made(t, Config{})})
	require.NoError(t, err)
	defer client.Abort()
	_, err = client.CreateTopic(ctx, "events", stele.TopicConfig{})
	require.NoError(t, err)
	producer, err := client.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	_, err = producer.Produce(ctx, "events", stele.Record{Value: []byte("hello")})
	require.NoError(t, err)
	consumer, err := client.NewConsumer(ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"events"}})
	require.NoError(t, err)
	records, err := consumer.Poll(ctx)
	require.NoError(t, err)
	require.Equal(t, "hello", string(records[0].Value))
	require.NoError(t, consumer.Close(ctx))
}
