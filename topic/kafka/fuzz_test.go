package kafka

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/topictest"
)

// FuzzRequest checks that any request to a running node closes its connection or gets
// a response that a client can decode.
func FuzzRequest(f *testing.F) {
	all := append(requests(), &kmsg.ApiVersionsRequest{}, &kmsg.InitProducerIDRequest{}, &kmsg.DescribeClusterRequest{},
		&kmsg.ListGroupsRequest{}, &kmsg.SASLHandshakeRequest{Mechanism: saslPlain}, &kmsg.SASLAuthenticateRequest{},
		&kmsg.DescribeLogDirsRequest{}, &kmsg.ListPartitionReassignmentsRequest{}, &kmsg.DescribeACLsRequest{},
		&kmsg.DescribeClientQuotasRequest{}, &kmsg.DescribeUserSCRAMCredentialsRequest{}, &kmsg.ListTransactionsRequest{},
		&kmsg.ConsumerGroupHeartbeatRequest{})
	require.Len(f, all, len(apis))
	for _, req := range all {
		for api, v := apis[kmsg.Key(req.Key())], int16(0); v <= api.max; v++ {
			req.SetVersion(max(v, api.min))
			f.Add(new(kmsg.RequestFormatter).AppendRequest(nil, req, 1)[4:])
		}
	}
	node := topictest.Start(f, 1).Node(0)
	_, err := node.CreateTopic(f.Context(), "t", stele.TopicConfig{Compact: true}) // it cannot grow
	require.NoError(f, err)
	l := newPipeListener(1)
	cfg := Config{Authorize: func(_ context.Context, a Access) bool {
		return (a.Operation != Create || a.Topic == "t") && (a.Operation != Delete || a.Topic != "t")
	}}
	require.NoError(f, cfg.complete(l.Addr(), ""))
	parts, err := awaitNode(f.Context(), node)
	require.NoError(f, err)
	s := newServer(node, parts, cfg)
	s.lifetime = f.Context()
	s.host.Advertise(cfg.Advertise)
	f.Cleanup(s.running.Wait)

	f.Fuzz(func(t *testing.T, frame []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		c := (&conn{server: s, ctx: ctx, login: loggedIn, identity: Access{Addr: l.Addr()}}).newCall()
		defer c.free()
		if err := c.start(frame); err != nil {
			require.ErrorAs(t, err, new(protocolError))
			return
		}
		if resp, _ := c.finish(); resp != nil {
			decoded := kmsg.ResponseForKey(resp.Key())
			decoded.SetVersion(resp.GetVersion())
			require.NoError(t, decoded.ReadFrom(resp.AppendTo(nil)))
		}
	})
}

// FuzzRecords checks that a batch is refused or survives the conversions unchanged.
func FuzzRecords(f *testing.F) {
	seed := batchOf(stele.Record{Key: []byte{}, Headers: []stele.Header{{Key: "h"}}}, stele.Record{Value: []byte("value"), Timestamp: time.UnixMilli(5)})
	f.Add(seed)
	for codec := codecGzip; codec <= codecZstd; codec++ {
		f.Add(compressed(seed, codec))
	}
	var c converter
	convert := func(data []byte) (native []byte, records []stele.Record, err error) {
		b, err := parseBatch(data)
		if err == nil {
			native, err = c.toNative(b, batch.Info{}, time.UnixMilli(1), func(r *topic.Record) error {
				records = append(records, stele.Record{Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value), Headers: make([]stele.Header, len(r.Headers))})
				return nil
			})
		}
		return native, records, err
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if data = bytes.Clone(data); len(data) >= batchHeader {
			resign(data)
		}
		native, want, err := convert(data)
		if err != nil {
			require.NotEqual(t, errRequestTimedOut, codeOf(err, errNotLeader), "a client would repeat it")
			return
		}
		back, full, err := c.toKafka(nil, native, 0, 1<<20, false, presentation{codec: codecSnappy})
		require.NoError(t, err)
		require.False(t, full)
		if len(back) < 1<<16 {
			_, got, err := convert(back)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	})
}
