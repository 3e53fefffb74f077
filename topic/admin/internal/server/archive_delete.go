package server

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/auth"
)

type historyRef struct {
	History string `param:"history" help:"<name> of the history, as archive histories lists it"`
}

func deleteHistoryOp() declaration {
	return unary("deleteHistory", "DELETE /archive/histories/{history}", Change, (*Server).deleteHistory,
		"delete an old history from the archive location\nA history is one cluster's series of restore points. "+
			"You cannot delete this cluster's current history. If the deletion times out, repeat it.").
		effect((*Server).deleteHistoryEffect).command("archive delete", printDone).op().confirm("history").needs(auth.Manage)
}

func (s *Server) deleteHistory(ctx context.Context, in historyRef) (api.OrderAnswer, error) {
	_, err := archive.DeleteHistory(ctx, s.node, in.History, archive.DeleteConfig{})
	return done(err, "deleted history %s", in.History)
}

func (s *Server) deleteHistoryEffect(ctx context.Context, in historyRef) (e api.Effect, _ error) {
	h, err := archive.DeleteHistory(ctx, s.node, in.History, archive.DeleteConfig{DryRun: true})
	if err != nil {
		return e, err
	}
	e.Summary = fmt.Sprintf("permanently deletes history %s from the archive", h.Name)
	if h.Last.Number == 0 {
		e.Note("it has no point that can be read")
		return e, nil
	}
	e.Count("points deleted", int64(h.Last.Number-max(h.First.Number, 1)+1))
	e.Note("its times, from %s to %s, can no longer be restored", when(h.First.Time), when(h.Last.Time))
	if h.ReplacedBy == "" {
		e.Note("no other history continues it, so its data may be nowhere else")
	}
	return e, nil
}
