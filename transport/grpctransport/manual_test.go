package grpctransport_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/transport/grpctransport"
)

// A bulkFreezer is the connection of a process that freezes in the middle of a large
// response. It then neither reads, writes nor closes until thaw is closed.
type bulkFreezer struct {
	net.Conn
	armed    *atomic.Bool
	onFreeze func()
	thaw     <-chan struct{}
	received atomic.Int64 // bytes, since armed was set
}

func (f *bulkFreezer) wait() {
	if f.received.Load() > 100<<10 {
		f.onFreeze()
		<-f.thaw
	}
}

func (f *bulkFreezer) Read(p []byte) (int, error) {
	n, err := f.Conn.Read(p)
	if f.armed.Load() {
		f.received.Add(int64(n))
	}
	f.wait()
	return n, err
}

func (f *bulkFreezer) Write(p []byte) (int, error) { f.wait(); return f.Conn.Write(p) }
func (f *bulkFreezer) Close() error                { f.wait(); return f.Conn.Close() }

// Node a is the program of the manual. Node b freezes while it reads from a.
func TestManualStopsBesideAFrozenPeer(t *testing.T) {
	longtest.Skip(t) // the manual's keepalives take 20 s
	ctx := within(t)
	port, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	h := serve(t)
	members := []stele.Peer{{Name: "a", Addr: port.Addr().String()}, {Name: "b", Addr: h.addr}}
	running, stop := context.WithCancel(ctx)
	defer stop()
	a := stele.Config{Dir: t.TempDir(), Name: "a", InitialMembers: members, JournalBytes: 16 << 20, TrustNetwork: true}
	stopped := start(t, func() { assert.NoError(t, run(running, a, port, insecure.NewCredentials())) })

	var armed atomic.Bool
	frozen, thaw := make(chan struct{}), make(chan struct{})
	onFreeze := sync.OnceFunc(func() { close(frozen) })
	dial := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		return &bulkFreezer{Conn: c, armed: &armed, onFreeze: onFreeze, thaw: thaw}, err
	})
	b, err := stele.Open(ctx, stele.Config{
		Dir: t.TempDir(), Name: "b", InitialMembers: members, JournalBytes: 16 << 20, Listener: h.listen(t), TrustNetwork: true,
		Dialer: grpctransport.Dialer(plaintext, dial, grpc.WithInitialWindowSize(1<<16), grpc.WithInitialConnWindowSize(1<<16)),
	})
	require.NoError(t, err)
	var readers sync.WaitGroup
	defer readers.Wait()
	defer b.Abort()
	defer close(thaw)
	require.NoError(t, b.WaitReady(ctx))
	_, err = b.CreateTopic(ctx, "large", stele.TopicConfig{Partitions: 2, Replicas: 1}) // one is on a
	require.NoError(t, err)
	p, err := b.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	for i := range uint32(2) {
		_, err = p.ProduceTo(ctx, "large", i, stele.Record{Value: make([]byte, 900<<10)})
		require.NoError(t, err)
	}
	armed.Store(true)
	for i := range uint32(2) {
		r, err := b.NewReader(ctx, stele.TopicPartition{Topic: "large", Partition: i}, stele.FromStart())
		require.NoError(t, err)
		readers.Go(func() { _, _ = r.Fetch(running, 1) }) // one of them never arrives
	}
	start(t, func() { <-frozen })()
	stop()
	stopped()
}
