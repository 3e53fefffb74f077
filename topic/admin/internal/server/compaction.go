package server

import (
	"context"
	"math"
	"net/http"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func tombstoneAgeOf(c api.Compaction) (age time.Duration, err error) {
	if c.TombstoneAge != "" {
		if age, err = units.ParseDuration(c.TombstoneAge); err != nil {
			return 0, badRequest("tombstone_age %q: want a duration such as 24h", c.TombstoneAge)
		}
	}
	return age, nil
}

func (s *Server) compactTopic(ctx context.Context, r *http.Request, _ *params) error {
	return s.node.CompactTopic(ctx, r.PathValue("topic"))
}

func (s *Server) deleteRecords(ctx context.Context, r *http.Request, p *params) error {
	partition, before := p.number("partition", math.MaxUint32, -1), p.number("before", math.MaxInt64, -1)
	if partition < 0 || before < 0 {
		p.fail("the parameters partition and before are required")
	}
	if p.err != nil {
		return p.err
	}
	tp := stele.TopicPartition{Topic: r.PathValue("topic"), Partition: uint32(partition)}
	return s.node.DeleteRecords(ctx, tp, stele.Offset(before))
}

func (s *Server) put(ctx context.Context, r *http.Request, request api.PutRequest) (at api.PutAnswer, err error) {
	if request.Key == "" {
		return at, badRequest("key is missing")
	}
	name := r.PathValue("topic")
	record := stele.Record{Key: []byte(request.Key)}
	if request.Value != nil {
		record.Value = []byte(*request.Value)
	}
	t, err := s.node.DescribeTopic(ctx, name)
	if err != nil {
		return at, err
	}
	producer, err := s.theProducer(stele.AcksQuorum)
	if err != nil {
		return at, err
	}
	at.Partition = stele.PartitionOf(record.Key, t.Config.Partitions)
	if request.IfNext != nil {
		at.Offset = *request.IfNext
		return at, producer.ProduceIf(ctx, stele.TopicPartition{Topic: name, Partition: at.Partition}, stele.Offset(at.Offset), record)
	}
	positions, err := producer.ProduceTo(ctx, name, at.Partition, record)
	if err == nil {
		at.Offset = int64(positions[0].Offset)
	}
	return at, err
}
