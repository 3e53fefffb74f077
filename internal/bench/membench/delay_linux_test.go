//go:build integration

package membench

import (
	"context"
	"encoding/binary"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/node/membudget"
)

const (
	delayedRecords     = 1_000_000
	delayedRecordBytes = 600 // together they exceed the memory budget
	delayedTopic       = "delayed"
	benchDelay         = 25 * time.Second
)

// BenchmarkDelay has a million records wait for a delayed child at once, and checks
// that all arrive in order. It reports the highest peak RSS of any process, and fails
// if that exceeds the default memory budget.
func BenchmarkDelay(b *testing.B) {
	for range b.N {
		nodes := startCluster(b)
		for _, n := range nodes {
			defer n.kill()
		}
		for i, unit := range []string{"waiting-RSS-MiB", "peak-RSS-MiB"} {
			nodes[0].call(request{Op: []operation{opWriteDelayed, opCheckDelayed}[i]})
			var peak int64
			for _, n := range nodes {
				peak = max(peak, n.status().PeakRSS)
			}
			b.ReportMetric(float64(peak>>20), unit)
			require.LessOrEqual(b, peak, membudget.Default)
		}
	}
}

func (s *server) writeDelayed(ctx context.Context) error {
	for _, name := range []string{topicName, delayedTopic} {
		if _, err := s.node.CreateTopic(ctx, name, stele.TopicConfig{}); err != nil {
			return err
		}
	}
	err := s.node.Attach(ctx, topicName, delayedTopic, stele.AttachConfig{Delay: benchDelay})
	records, value := make([]stele.Record, 5000), make([]byte, delayedRecordBytes)
	for next := uint64(0); err == nil && next < delayedRecords; {
		for i := range records {
			records[i] = stele.Record{Key: binary.BigEndian.AppendUint64(nil, next), Value: value}
			next++
		}
		_, err = s.producer.Produce(ctx, topicName, records...)
	}
	if err != nil {
		return err
	}
	list, err := s.node.ListAttachments(ctx, topicName)
	if err == nil && list[0].Lag != delayedRecords {
		err = fmt.Errorf("only %d records are waiting: writing took longer than the delay", list[0].Lag)
	}
	return err
}

func (s *server) checkDelayed(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	reader, err := s.node.NewReader(ctx, stele.TopicPartition{Topic: delayedTopic}, stele.FromStart())
	if err != nil {
		return err
	}
	defer reader.Close()
	for r, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		if n := binary.BigEndian.Uint64(r.Key); n != uint64(r.Offset) {
			return fmt.Errorf("read record %d at offset %d", n, r.Offset)
		}
		if r.Offset == delayedRecords-1 {
			break
		}
	}
	return nil
}
