package server

import (
	"cmp"
	"context"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func (s *Server) attach(ctx context.Context, r *http.Request, _ *params) (string, error) {
	delay, err := units.ParseDuration(cmp.Or(r.URL.Query().Get("delay"), "0"))
	if err != nil {
		return "", badRequest("delay: %v", err)
	}
	child := r.PathValue("child")
	return "attached " + child, s.node.Attach(ctx, r.PathValue("topic"), child, stele.AttachConfig{Delay: delay})
}

func (s *Server) detach(ctx context.Context, r *http.Request, _ *params) (string, error) {
	child := r.PathValue("child")
	return "detached " + child, s.node.Detach(ctx, r.PathValue("topic"), child)
}

func (s *Server) listAttachments(ctx context.Context, r *http.Request, _ *params) ([]api.Attachment, error) {
	list, err := s.node.ListAttachments(ctx, r.PathValue("topic"))
	all := make([]api.Attachment, len(list))
	for i, a := range list {
		all[i] = api.Attachment{Parent: a.Parent, Child: a.Child, Delay: a.Delay.String(), Lag: a.Lag, Lost: a.Lost}
	}
	return all, err
}
