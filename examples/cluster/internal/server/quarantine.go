package server

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func (s *Server) listQuarantine(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	all, err := s.node.Quarantine(ctx)
	if err != nil {
		return err
	}
	answer := api.QuarantineAnswer{Node: s.node.Name(), Quarantined: []api.QuarantinedInfo{}}
	for i := range all {
		answer.Quarantined = append(answer.Quarantined, api.QuarantinedOf(&all[i]))
	}
	writeJSON(w, http.StatusOK, answer)
	return nil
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
	ctx, stop := context.WithCancelCause(r.Context())
	defer stop(nil)
	defer context.AfterFunc(s.life, func() { stop(errStopping) })()
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set(api.OffsetHeader, api.Itoa(reader.Offset()))
	out := &recordWriter{w: w, control: http.NewResponseController(w), partition: from.Partition}
	err = out.quarantined(ctx, reader, limit)
	if context.Cause(ctx) == errStopping {
		err = errStopping
	}
	out.last(reader.Offset(), err)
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
func (s *Server) restoreQuarantined(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	var q api.RestoreRequest
	if err := readJSON(w, r, &q); err != nil {
		return err
	}
	done, err := s.node.RestoreQuarantined(ctx, stele.RestoreConfig{
		Dirs: q.Dirs, Topic: q.Topic, Partial: q.Partial, Resume: q.Resume,
		Config: stele.TopicConfig{Partitions: q.Partitions, Replicas: q.Replicas},
	})
	answer := api.RestoredOf(&done)
	var failed *stele.RestoreError
	switch {
	case errors.As(err, &failed) && done.Topic.Name != "":
		answer.Error, answer.Outcome = err.Error(), outcomeOf(err).String()
	case err != nil:
		return err
	}
	writeJSON(w, http.StatusOK, answer)
	return nil
}

func (s *Server) reclaimQuarantined(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	got, err := s.node.ReclaimQuarantined(ctx, r.PathValue("dir"))
	if epoch := api.HeldBy(api.RecoveriesOf(s.node.Status().Recoveries)); epoch != 0 && api.IsHeld(err) {
		return &requestError{http.StatusConflict, outcomeOf(err), r.PathValue("dir") + " was not reclaimed: " + api.HeldUntil(epoch)}
	}
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusOK, api.OrderAnswer{Done: fmt.Sprintf("%s is gone: %d bytes", strings.Join(got.Dirs, ", "), got.Bytes)})
	return nil
}
