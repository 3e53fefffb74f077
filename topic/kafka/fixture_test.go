package kafka

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A pipeListener accepts connections in memory, so that tests run in virtual time.
type pipeListener struct {
	port   int
	conns  chan net.Conn
	closed chan struct{}
}

func newPipeListener(port int) *pipeListener {
	return &pipeListener{port, make(chan net.Conn), make(chan struct{})}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error   { close(l.closed); return nil }
func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: l.port} }

// A fixture is a cluster with the topic "t". Node i listens on port i+1.
type fixture struct {
	*feature.Fixture
	t         *testing.T
	ctx       context.Context
	listeners map[int]*pipeListener
}

func start(t *testing.T, nodes int, configure ...func(*stele.Config)) *fixture {
	f := feature.Start(t, nodes, configure...)
	f.Allow(time.Hour)
	return &fixture{f, t, f.Ctx, map[int]*pipeListener{}}
}

func run(t *testing.T, nodes int, test func(*testing.T, *fixture), configure ...func(*stele.Config)) {
	virtual.Test(t, func(t *testing.T) {
		f := start(t, nodes, configure...)
		f.create("t", stele.TopicConfig{})
		test(t, f)
	})
}

func (f *fixture) create(name string, cfg stele.TopicConfig) { f.Create(name, cfg) }

// serve starts listeners on the given nodes. At the end of the test, it checks that
// they have given back all memory.
func (f *fixture) serve(cfg Config, nodes ...int) (last *server) {
	for _, i := range nodes {
		l, node, cfg := newPipeListener(i+1), f.Node(i), cfg
		require.NoError(f.t, cfg.complete(l.Addr(), node.Addr()))
		parts, err := awaitNode(f.ctx, node)
		require.NoError(f.t, err)
		s := newServer(node, parts, cfg)
		f.listeners[i], last = l, s
		var served sync.WaitGroup
		served.Go(func() { _ = s.serve(f.ctx, l, l.Close) })
		f.t.Cleanup(func() {
			served.Wait()
			node.Abort()
			for _, b := range []budget{s.converters, s.appends, s.localReads, s.remoteReads} {
				require.True(f.t, b.sem.TryAcquire(b.size))
			}
			for _, m := range []*memory{s.requests, s.responses} {
				require.Equal(f.t, []any{0, 0, (*claim)(nil)}, []any{m.used, len(m.claims), m.over})
			}
			require.Equal(f.t, cfg.MemoryBytes/8, s.coordinator.room)
			require.Empty(f.t, s.coordinator.ending)
		})
	}
	synctest.Wait()
	return last
}

// end returns the end of partition 0.
func (f *fixture) end(node int, topic string) int {
	ranges, err := f.Node(node).Offsets(f.ctx, topic)
	require.NoError(f.t, err)
	return int(ranges[0].End)
}

// A client sends raw requests, by default of the newest supported version.
type client struct {
	net.Conn
	t *testing.T
}

func (f *fixture) dial(node int) *client {
	near, far := net.Pipe()
	f.listeners[node].conns <- far
	return &client{near, f.t}
}

func encode(req kmsg.Request) []byte {
	if req.GetVersion() == 0 {
		req.SetVersion(apis[kmsg.Key(req.Key())].max)
	}
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID("test")).AppendRequest(nil, req, 7)
}

func (c *client) send(req kmsg.Request) {
	_, err := c.Write(encode(req))
	require.NoError(c.t, err)
}

func (c *client) receive(req kmsg.Request) kmsg.Response {
	var size uint32
	require.NoError(c.t, binary.Read(c, be, &size))
	frame := make([]byte, size)
	_, err := io.ReadFull(c, frame)
	require.NoError(c.t, err)
	resp, body := req.ResponseKind(), frame[4:]
	if resp.IsFlexible() && req.Key() != kmsg.ApiVersions.Int16() {
		body = body[1:]
	}
	require.NoError(c.t, resp.ReadFrom(body))
	return resp
}

func (c *client) do(req kmsg.Request) kmsg.Response {
	c.send(req)
	return c.receive(req)
}

// requireClosed sends bytes and expects the server to close the connection at once.
func (c *client) requireClosed(frame []byte) {
	c.t.Helper()
	began := time.Now()
	_, _ = c.Write(frame)
	_, err := c.Read(make([]byte, 1))
	require.ErrorIs(c.t, err, io.EOF)
	require.Zero(c.t, time.Since(began))
}

// batchOf returns a Kafka batch of a producer that is not idempotent.
func batchOf(records ...stele.Record) []byte {
	w := batchWriter{start: -1}
	for i, r := range records {
		if r.Timestamp.IsZero() {
			r.Timestamp = time.UnixMilli(noTimestamp)
		}
		w.append(storage.Offset(i), &r, 0, true)
	}
	w.close()
	return w.out
}

// valuesOf returns n records with distinct keys and values of the given size.
func valuesOf(n, size int) (records []stele.Record) {
	for i := range n {
		records = append(records, stele.Record{Key: fmt.Append(nil, i), Value: make([]byte, size)})
	}
	return records
}

// resign fixes the length and checksum of a changed batch.
func resign(b []byte) []byte {
	be.PutUint32(b[offLength:], uint32(len(b)-offLeaderEpoch))
	be.PutUint32(b[offCRC:], codec.Checksum(b[offAttributes:]))
	return b
}

func sequenced(id int64, epoch int16, sequence int32, n int) []byte {
	b := batchOf(valuesOf(n, 1)...)
	be.PutUint64(b[offProducer:], uint64(id))
	be.PutUint16(b[offProducerEpoch:], uint16(epoch))
	be.PutUint32(b[offSequence:], uint32(sequence))
	return resign(b)
}

func produceRequest(topic string, partition int32, batch []byte) *kmsg.ProduceRequest {
	return &kmsg.ProduceRequest{Acks: -1, Topics: []kmsg.ProduceRequestTopic{
		{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch}}},
	}}
}

// deleteRequest names a topic in the fields of all versions.
func deleteRequest(topic string) *kmsg.DeleteTopicsRequest {
	return &kmsg.DeleteTopicsRequest{TopicNames: []string{topic}, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}}
}

// An outcome is the offset of a batch, or -1 and an error code.
type outcome struct {
	offset int64
	code   int16
}

func outcomeOf(resp kmsg.Response) outcome {
	p := resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
	return outcome{p.BaseOffset, p.ErrorCode}
}

func (c *client) produce(topic string, batch []byte) outcome {
	return outcomeOf(c.do(produceRequest(topic, 0, batch)))
}

func (c *client) producerID() int64 {
	resp := c.do(&kmsg.InitProducerIDRequest{}).(*kmsg.InitProducerIDResponse)
	require.Zero(c.t, resp.ErrorCode)
	return resp.ProducerID
}

// fetchRequest waits a second for one byte from the given offsets, by partition.
func fetchRequest(topic string, offsets ...int64) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis, req.MinBytes, req.Topics = 1000, 1, []kmsg.FetchRequestTopic{{Topic: topic}}
	for i, offset := range offsets {
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, kmsg.FetchRequestTopicPartition{Partition: int32(i), FetchOffset: offset, PartitionMaxBytes: 1 << 20})
	}
	return req
}

func fetched(resp kmsg.Response) []kmsg.FetchResponseTopicPartition {
	return resp.(*kmsg.FetchResponse).Topics[0].Partitions
}

// countOf returns the number of records in a partition's response.
func countOf(p kmsg.FetchResponseTopicPartition) int {
	if len(p.RecordBatches) == 0 {
		return 0
	}
	return recordBatch(p.RecordBatches).count()
}
