package queue

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/lease"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

func samples() [][]byte {
	p, token := ext.Partition{Index: 2}, lease.Token{Epoch: 1, Sequence: 9}
	items := []lease.Item{{Offset: 300, Lease: token}}
	record := appendRecord(nil, &topic.Record{Value: []byte("v"), Headers: []topic.Header{{Key: "h"}}, Timestamp: time.UnixMilli(5)})
	receipt, _ := Receipt{p, items[0]}.MarshalText()
	return [][]byte{
		newRequest(p, 7, lease.Op{Kind: lease.Nack, Queue: token, Wait: 50, Items: items}).Body,
		appendMessages(nil, 4, items, [][]byte{record}, lease.OpResult{Token: token, Attempts: []uint32{3}}),
		receipt,
		newRequest(p, 1, lease.Op{Kind: lease.Ack, Queue: token, Items: items}).Body,
		appendMessages([]byte{lease.Gone}, 4, items, [][]byte{record}, lease.OpResult{Token: token, Attempts: []uint32{3}}),
	}
}

func TestWireGolden(t *testing.T) {
	const file = "testdata/wire-v1.golden"
	got := fmt.Appendf(nil, "%x\n", samples())
	if *rewrite {
		require.NoError(t, os.WriteFile(file, got, 0o644))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func FuzzWire(f *testing.F) {
	for _, b := range samples() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if limit, op, err := decodeRequest(b); err == nil {
			require.Equal(t, b, newRequest(ext.Partition{}, limit, op).Body)
		}
		for acks := range 3 {
			_, _ = decodeReply(ext.Partition{}, b, acks, 1)
		}
		_ = new(Receipt).UnmarshalText(b)
	})
}
