package grpctransport_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport/grpctransport"
)

var (
	requireToken = grpc.StreamInterceptor(func(srv any, s grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		if info.FullMethod == grpctransport.Method && !slices.Contains(metadata.ValueFromIncomingContext(s.Context(), "token"), "node") {
			return status.Error(codes.Unauthenticated, "not a node")
		}
		return next(srv, s)
	})
	sendToken = grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, c *grpc.ClientConn, method string, next grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		return next(metadata.AppendToOutgoingContext(ctx, "token", "node"), desc, c, method, options...)
	})
)

func TestCluster(t *testing.T) {
	grpctransport.SetDrainTime(t, 10*time.Millisecond)
	ctx := within(t)
	serverTLS, clientTLS := loopbackTLS()
	var (
		hosts   [3]*host
		nodes   [3]*stele.Node
		dirs    [3]string
		members []stele.Peer
	)
	for i := range hosts {
		hosts[i], dirs[i] = serve(t, serverTLS, requireToken), t.TempDir()
		members = append(members, stele.Peer{Name: fmt.Sprint("n", i), Addr: hosts[i].addr})
	}
	open := func(i int) {
		node, err := stele.Open(ctx, stele.Config{
			Dir: dirs[i], Name: members[i].Name, InitialMembers: members, Secret: []byte("a secret for this test"),
			Listener: hosts[i].listen(t), Dialer: grpctransport.Dialer(clientTLS, sendToken),
			JournalBytes: 16 << 20,
		})
		require.NoError(t, err)
		t.Cleanup(func() { node.Abort() })
		nodes[i] = node
	}
	for i := range nodes {
		open(i)
	}
	for _, node := range nodes {
		require.NoError(t, node.WaitReady(ctx))
	}
	_, err := nodes[0].CreateTopic(ctx, "events", stele.TopicConfig{Partitions: 1, Replicas: 3, MaxRecordBytes: 6 << 20})
	require.NoError(t, err)

	leader := func() int {
		for {
			for i, node := range nodes {
				if node == nil {
					continue
				}
				if p := node.Status().Partitions; len(p) == 1 && p[0].Err == nil && p[0].Role.IsLeader() {
					return i
				}
			}
			require.NoError(t, ctx.Err())
			time.Sleep(10 * time.Millisecond)
		}
	}
	var want [][]byte
	produce := func(via *stele.Node, count, size int) {
		producer, err := via.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		defer producer.Close(ctx)
		for range count {
			value := make([]byte, size)
			rand.Read(value)
			_, err := producer.Produce(ctx, "events", stele.Record{Value: value})
			require.NoError(t, err)
			want = append(want, value)
		}
	}
	verify := func(via *stele.Node) {
		reader, err := via.NewReader(ctx, stele.TopicPartition{Topic: "events"}, stele.FromStart())
		require.NoError(t, err)
		defer reader.Close()
		var got [][]byte
		for len(got) < len(want) {
			view, err := reader.Fetch(ctx, 1<<20)
			require.NoError(t, err)
			for view.Next() {
				got = append(got, bytes.Clone(view.Record().Value))
			}
			require.NoError(t, view.Err())
		}
		require.True(t, slices.EqualFunc(want, got, bytes.Equal))
	}

	// A client needs only the dialer.
	client, err := stele.Connect(ctx, stele.ClientConfig{
		Addrs: []string{hosts[0].addr}, Secret: []byte("a secret for this test"), Dialer: grpctransport.Dialer(clientTLS, sendToken),
	})
	require.NoError(t, err)
	t.Cleanup(client.Abort)

	killed := leader()
	survivor := (killed + 1) % 3
	produce(nodes[survivor], 20, 100)
	nodes[killed].Abort()
	nodes[killed] = nil
	produce(nodes[survivor], 20, 100)
	produce(client, 5, 100)
	produce(nodes[survivor], 1, 5<<20) // over gRPC's default message limit

	// The host's own service does not depend on the node.
	_, err = grpc_health_v1.NewHealthClient(hosts[killed].client(t, clientTLS)).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	require.NoError(t, err)
	_, err = grpctransport.Dialer(clientTLS)(ctx, "tcp", hosts[survivor].addr)
	require.Equal(t, codes.Unauthenticated, status.Code(err))

	// With the next leader's server stopped, writes need the reopened node.
	stopped := leader()
	open(killed)
	require.NoError(t, nodes[killed].WaitReady(ctx))
	start(t, hosts[stopped].GracefulStop)()
	produce(nodes[killed], 20, 100)
	verify(nodes[killed])
	verify(nodes[3-killed-stopped])
	verify(client)
}

func TestANodeNeedsACredentialEvenIfItAdvertisesLoopback(t *testing.T) {
	h := serve(t)
	_, err := stele.Open(t.Context(), stele.Config{Dir: t.TempDir(), Listener: h.listen(t), Dialer: grpctransport.Dialer(plaintext)})
	require.ErrorAs(t, err, new(*stele.ConfigError))
	require.ErrorContains(t, err, "TrustNetwork")
}
