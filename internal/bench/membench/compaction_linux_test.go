//go:build integration

package membench

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/node/membudget"
)

const compactedKeys = 1_000_000

// BenchmarkCompaction writes a million keys twice to one compacted partition, kills
// its leader, and checks the compacted result on every node. It reports the highest
// peak RSS of any process, and fails if that exceeds the default memory budget.
func BenchmarkCompaction(b *testing.B) {
	for range b.N {
		nodes := startCluster(b)
		for _, n := range nodes {
			defer n.kill()
		}
		nodes[0].call(request{Op: opWriteKeys})
		leader := nodes[max(slices.IndexFunc(nodes, func(n *process) bool { return n.status().Partitions[0].Leads }), 0)]
		peak := leader.status().PeakRSS
		leader.kill()
		leader.start(listen(b, leader.addr))
		for _, n := range nodes {
			n.call(request{Op: opCheckKeys})
		}
		for _, n := range nodes {
			peak = max(peak, n.status().PeakRSS)
		}
		b.ReportMetric(float64(peak>>20), "peak-RSS-MiB")
		require.LessOrEqual(b, peak, membudget.Default)
	}
}

func keyAt(offset stele.Offset) []byte { return fmt.Appendf(nil, "%032d", offset%compactedKeys) }

func (s *server) writeKeys(ctx context.Context) error {
	_, err := s.node.CreateTopic(ctx, topicName, stele.TopicConfig{Compact: true})
	records, value := make([]stele.Record, 5000), make([]byte, 100)
	for next := stele.Offset(0); err == nil && next < 2*compactedKeys; {
		for i := range records {
			records[i] = stele.Record{Key: keyAt(next), Value: value}
			next++
		}
		_, err = s.producer.Produce(ctx, topicName, records...)
	}
	return err
}

// checkKeys compacts the topic and checks that exactly its second half is left.
func (s *server) checkKeys(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	if err := s.node.CompactTopic(ctx, topicName); err != nil {
		return err
	}
	tp, next := stele.TopicPartition{Topic: topicName}, stele.Offset(compactedKeys)
	if _, err := s.node.NewReader(ctx, tp, stele.FromEnd()); err != nil { // lets the local replica catch up
		return err
	}
	reader, err := s.node.NewReader(ctx, tp, stele.FromStart())
	if err != nil {
		return err
	}
	for r, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		if r.Offset != next || !slices.Equal(r.Key, keyAt(next)) {
			return fmt.Errorf("read key %s at offset %d, want offset %d", r.Key, r.Offset, next)
		}
		next++
		if next == 2*compactedKeys {
			break
		}
	}
	return nil
}
