package server

import (
	"context"
	"math"
	"net/http"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
)

func tombstoneAgeOf(c api.Compaction) (age time.Duration, err error) {
	if c.TombstoneAge != "" {
		if age, err = time.ParseDuration(c.TombstoneAge); err != nil {
			return 0, badRequest("tombstone_age %q: want a duration such as 24h", c.TombstoneAge)
		}
	}
	return age, nil
}

func (s *Server) compactTopic(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	if err := s.node.CompactTopic(ctx, r.PathValue("topic")); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (s *Server) deleteRecords(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "partition", "before")
	partition, before := p.number("partition", math.MaxUint32, -1), p.number("before", math.MaxInt64, -1)
	if partition < 0 || before < 0 {
		p.fail("the parameters partition and before are required")
	}
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	tp := stele.TopicPartition{Topic: r.PathValue("topic"), Partition: uint32(partition)}
	if err := s.node.DeleteRecords(ctx, tp, stele.Offset(before)); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (s *Server) put(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	var request api.PutRequest
	if err := readJSON(w, r, &request); err != nil {
		return err
	}
	if request.Key == "" {
		return badRequest("key is missing")
	}
	answer, err := s.appendKeyed(ctx, r.PathValue("topic"), request)
	if err == nil {
		writeJSON(w, http.StatusOK, answer)
	}
	return err
}

func (s *Server) appendKeyed(ctx context.Context, name string, request api.PutRequest) (at api.PutAnswer, err error) {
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
