package server

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/auth"
)

type reinstatement struct {
	Discard string `param:"discard" help:"the <history> whose newer data is given up, as the problem archive_replaced names it"`
}

const notReplaced = "the cluster is not known to have been replaced"

func reinstateOp() declaration {
	return unary("reinstateCluster", "POST /archive/reinstate/{discard}", Change, (*Server).reinstate,
		"continue with the data of a replaced cluster\n"+
			"Use this when another cluster has taken over the archive, but you want this cluster's data. Stop the other cluster first. "+
			"Its history stays in the archive.").
		effect((*Server).reinstateEffect).command("archive reinstate", printDone).op().confirm("discard").needs(auth.Manage)
}

func (s *Server) reinstate(ctx context.Context, in reinstatement) (api.OrderAnswer, error) {
	reinstated, err := archive.Reinstate(ctx, s.node, archive.ReinstateConfig{Discard: in.Discard})
	if !reinstated {
		return done(err, "changed nothing: %s", notReplaced)
	}
	return done(err, "reinstated the cluster in place of history %s", in.Discard)
}

func (s *Server) reinstateEffect(ctx context.Context, in reinstatement) (e api.Effect, _ error) {
	reinstated, err := archive.Reinstate(ctx, s.node, archive.ReinstateConfig{Discard: in.Discard, DryRun: true})
	if !reinstated {
		e.Summary = "changes nothing: " + notReplaced
		return e, err
	}

	e.Summary = fmt.Sprintf("continues with this cluster's data, without what history %s has added", in.Discard)
	e.Note("that history stays in the store, but a restore uses it only if it is named")
	return e, nil
}
