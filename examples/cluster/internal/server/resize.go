package server

import (
	"net/http"

	"github.com/stelelog/stele/examples/cluster/internal/api"
)

func (s *Server) resizeTopic(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	var size api.ResizeRequest
	if err := readJSON(w, r, &size); err != nil {
		return err
	}
	if (size.Partitions == nil) == (size.Replicas == nil) {
		return badRequest("want either partitions or replicas")
	}
	resize, count := s.node.SetReplicas, size.Replicas
	if size.Partitions != nil {
		resize, count = s.node.AddPartitions, size.Partitions
	}
	t, err := resize(ctx, r.PathValue("topic"), *count)
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusOK, api.AnswerOf(t))
	return nil
}
