package queue

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/queue/job"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/topic"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

func samples(f queuestate.Format) [][]byte {
	p, token := ext.Partition{Index: 2}, queuestate.Token{Epoch: 1, Sequence: 9}
	items := []queuestate.Item{{Offset: 300, Lease: token}}
	record := flat.Append(nil, &topic.Record{Value: []byte("v"), Headers: []topic.Header{{Key: "h"}}, Timestamp: time.UnixMilli(5)})
	receipt, _ := Receipt(job.NewReceipt(p, items[0])).MarshalText()
	return [][]byte{
		newRequest(f, p, arguments{limit: 7}, queuestate.Op{Kind: queuestate.Nack, Queue: token, Wait: 50, Cause: "why", Items: items}).Body,
		timing{1, 2, 3, 4}.append(appendMessages(nil, 4, items, [][]byte{record}, queuestate.OpResult{Token: token, Attempts: []uint32{3}}), f),
		receipt,
		newRequest(f, p, arguments{limit: 1}, queuestate.Op{Kind: queuestate.Ack, Queue: token, Items: items}).Body,
		appendMessages([]byte{queuestate.Gone}, 4, items, [][]byte{record}, queuestate.OpResult{Token: token, Attempts: []uint32{3}}),
	}
}

func TestWireGolden(t *testing.T) {
	for f, file := range []string{queuestate.V1: "testdata/wire-v1.golden", queuestate.V2: "testdata/wire-v2.golden"} {
		got := fmt.Appendf(nil, "%x\n", samples(queuestate.Format(f)))
		if *rewrite {
			require.NoError(t, os.WriteFile(file, got, 0o644))
		}
		want, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func FuzzWire(f *testing.F) {
	for _, b := range append(samples(queuestate.V1), samples(queuestate.V2)...) {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if format, args, op, err := decodeRequest(b); err == nil {
			require.Equal(t, b, newRequest(format, ext.Partition{}, args, op).Body)
		}
		for acks := range 3 {
			_, _ = decodeReply(queuestate.V1, ext.Partition{}, b, acks, 1)
			_, _ = decodeReply(queuestate.V2, ext.Partition{}, b, acks, 1)
		}
		_ = new(Receipt).UnmarshalText(b)
	})
}
