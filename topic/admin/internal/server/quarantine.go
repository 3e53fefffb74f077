package server

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

type quarantineRef struct {
	Dir string `param:"dir" help:"<name> of the quarantined directory"`
}

func quarantineOps() []declaration {
	return []declaration{
		unary("listQuarantine", "GET /quarantine", Describe, (*Server).listQuarantine, "list what is in quarantine on this node"),
		yields[api.StreamLine](streaming("readQuarantined", "GET /quarantine/{dir}/records", Read, ndjson,
			(*Server).readQuarantined, "stream the records of a quarantined log, like consume")),
		unary("restoreQuarantined", "POST /quarantine/restore", Change, (*Server).restoreQuarantined, "copy quarantined records to a new topic"),
		unary("reclaimQuarantined", "DELETE /quarantine/{dir}", Change, (*Server).reclaimQuarantined,
			"remove a quarantined directory, if the cluster confirms that it is obsolete").
			effect((*Server).reclaimEffect),
	}
}

func (s *Server) listQuarantine(ctx context.Context, _ none) (api.QuarantineAnswer, error) {
	all, err := s.node.Quarantine(ctx)
	answer := api.QuarantineAnswer{Node: s.node.Name(), Quarantined: []api.QuarantinedInfo{}}
	for i := range all {
		answer.Quarantined = append(answer.Quarantined, api.QuarantinedOf(&all[i]))
	}
	return answer, err
}

type readQuarantinedIn struct {
	quarantineRef
	Partition uint32            `param:"partition" help:"<number> of the partition"`
	Replica   storage.ReplicaID `param:"replica" help:"<number> of the replica (default: that with the longest log)"`
	From      stele.Offset      `param:"from" help:"first <offset>"`
	limit
}

// readQuarantined answers records as consume does.
func (s *Server) readQuarantined(_ context.Context, w http.ResponseWriter, r *http.Request, in readQuarantinedIn) error {
	from := stele.QuarantineSource{Dir: in.Dir, Partition: in.Partition, Replica: in.Replica, From: in.From}
	reader, err := s.node.ReadQuarantined(r.Context(), from)
	if err != nil {
		return err
	}
	defer reader.Close()
	return s.sendRecords(w, r, from.Partition, reader.Offset(), func(ctx context.Context, out *recordWriter) (stele.Offset, error) {
		err := out.quarantined(ctx, reader, in.records())
		return reader.Offset(), err
	})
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
		limit--
		if limit == 0 {
			return nil
		}
	}
	return nil
}

// restoreFailure returns the error in the result of restoreQuarantined, or nil for any other result.
func restoreFailure(result any) error {
	if a, ok := result.(api.RestoreAnswer); ok && a.Error != "" {
		return &requestError{http.StatusConflict, stele.OutcomeUnknown, a.Error}
	}
	return nil
}

// restoreQuarantined puts a failure into its result once the topic exists, so that the caller learns how far it came.
func (s *Server) restoreQuarantined(ctx context.Context, in struct{ Body api.RestoreRequest }) (api.RestoreAnswer, error) {
	q := in.Body
	done, err := s.node.RestoreQuarantined(ctx, stele.RestoreConfig{
		Dirs:    q.Dirs,
		Topic:   q.Topic,
		Partial: q.Partial,
		Resume:  q.Resume,
		Config:  stele.TopicConfig{Partitions: q.Partitions, Replicas: q.Replicas},
	})

	answer := api.RestoredOf(&done)
	var failed *stele.RestoreError
	if errors.As(err, &failed) && done.Topic.Name != "" {
		answer.Error = err.Error()
		answer.Outcome = outcomeOf(err).String()
		answer.Code = classOf(err).code
		return answer, nil
	}
	return answer, err
}

func (s *Server) reclaimQuarantined(ctx context.Context, in quarantineRef) (api.OrderAnswer, error) {
	got, err := s.node.ReclaimQuarantined(ctx, in.Dir)
	if epoch := api.HeldBy(api.RecoveriesOf(s.node.Status().Recoveries)); epoch != 0 && api.IsHeld(err) {
		return api.OrderAnswer{}, &requestError{http.StatusConflict, outcomeOf(err), in.Dir + " was not reclaimed: " + api.HeldUntil(epoch)}
	}
	return done(err, "%s is gone: %d bytes", strings.Join(got.Dirs, ", "), got.Bytes)
}
