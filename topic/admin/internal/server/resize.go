package server

import (
	"context"
	"net/http"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

func (s *Server) resizeTopic(ctx context.Context, r *http.Request, size api.ResizeRequest) (api.TopicAnswer, error) {
	if (size.Partitions == nil) == (size.Replicas == nil) {
		return api.TopicAnswer{}, badRequest("want either partitions or replicas")
	}
	resize, count := s.node.SetReplicas, size.Replicas
	if size.Partitions != nil {
		resize, count = s.node.AddPartitions, size.Partitions
	}
	return topicAnswer(resize(ctx, r.PathValue("topic"), *count))
}
