package server

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func (s *Server) listQuarantine(ctx context.Context, _ *http.Request, _ *params) (api.QuarantineAnswer, error) {
	all, err := s.node.Quarantine(ctx)
	answer := api.QuarantineAnswer{Node: s.node.Name(), Quarantined: []api.QuarantinedInfo{}}
	for i := range all {
		answer.Quarantined = append(answer.Quarantined, api.QuarantinedOf(&all[i]))
	}
	return answer, err
}

// readQuarantined answers records as consume does.
func (s *Server) readQuarantined(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "partition", "replica", "from", "n")
	from := stele.QuarantineSource{
		Dir: r.PathValue("dir"), Partition: uint32(p.number("partition", math.MaxUint32, 0)),
		Replica: storage.ReplicaID(p.number("replica", math.MaxInt64, 0)), From: stele.Offset(p.number("from", math.MaxInt64, 0)),
	}
	limit := p.number("n", math.MaxInt64, math.MaxInt64)
	if p.err != nil {
		return p.err
	}
	reader, err := s.node.ReadQuarantined(r.Context(), from)
	if err != nil {
		return err
	}
	defer reader.Close()
	s.sendRecords(w, r, from.Partition, reader.Offset(), func(ctx context.Context, out *recordWriter) (stele.Offset, error) {
		err := out.quarantined(ctx, reader, limit)
		return reader.Offset(), err
	})
	return nil
}

// quarantined writes records, at most limit.
func (o *recordWriter) quarantined(ctx context.Context, reader *topic.QuarantineReader, limit int64) error {
	if limit == 0 {
		return nil
	}
	for record, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		o.record(record.Offset, &record.Record)
		if limit--; limit == 0 {
			return nil
		}
	}
	return nil
}

// restoreQuarantined answers 200 as soon as a topic is there, with how far it came.
func (s *Server) restoreQuarantined(ctx context.Context, _ *http.Request, q api.RestoreRequest) (api.RestoreAnswer, error) {
	done, err := s.node.RestoreQuarantined(ctx, stele.RestoreConfig{
		Dirs: q.Dirs, Topic: q.Topic, Partial: q.Partial, Resume: q.Resume,
		Config: stele.TopicConfig{Partitions: q.Partitions, Replicas: q.Replicas},
	})
	answer := api.RestoredOf(&done)
	var failed *stele.RestoreError
	if errors.As(err, &failed) && done.Topic.Name != "" {
		answer.Error, answer.Outcome = err.Error(), outcomeOf(err).String()
		return answer, nil
	}
	return answer, err
}

func (s *Server) reclaimQuarantined(ctx context.Context, r *http.Request, _ *params) (string, error) {
	got, err := s.node.ReclaimQuarantined(ctx, r.PathValue("dir"))
	if epoch := api.HeldBy(api.RecoveriesOf(s.node.Status().Recoveries)); epoch != 0 && api.IsHeld(err) {
		return "", &requestError{http.StatusConflict, outcomeOf(err), r.PathValue("dir") + " was not reclaimed: " + api.HeldUntil(epoch)}
	}
	return fmt.Sprintf("%s is gone: %d bytes", strings.Join(got.Dirs, ", "), got.Bytes), err
}
