package release

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kafka"
)

// A Kafka is a connection to a node's Kafka server, in memory.
type Kafka struct{ conn net.Conn }

// ServeKafka starts a server, which ends with ctx or the node, and connects to it.
func ServeKafka(ctx context.Context, node *stele.Node) Kafka {
	client, server := net.Pipe()
	l := &pipeListener{conns: make(chan net.Conn, 1)}
	l.conns <- server
	go func() {
		defer client.Close() // Call reports a server that failed
		_ = kafka.Serve(ctx, node, l, kafka.Config{})
	}()
	return Kafka{client}
}

// Call sends a request, which must be of a version without tagged fields.
func (k Kafka) Call(request kmsg.Request) (kmsg.Response, error) {
	if _, err := k.conn.Write(kmsg.NewRequestFormatter().AppendRequest(nil, request, 0)); err != nil {
		return nil, err
	}
	var header struct{ Size, Correlation uint32 }
	if err := binary.Read(k.conn, binary.BigEndian, &header); err != nil {
		return nil, err
	}
	body := make([]byte, header.Size-4)
	if _, err := io.ReadFull(k.conn, body); err != nil {
		return nil, err
	}
	response := request.ResponseKind()
	return response, response.ReadFrom(body)
}

type pipeListener struct {
	conns  chan net.Conn
	closed sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *pipeListener) Close() error {
	l.closed.Do(func() { close(l.conns) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9092} }
