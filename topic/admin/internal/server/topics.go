package server

import (
	"context"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func retentionOf(k api.KeepRequest) (r stele.Retention, err error) {
	if r.Bytes = k.KeepBytes; k.KeepAge != "" {
		if r.Age, err = units.ParseDuration(k.KeepAge); err != nil {
			return r, badRequest("keep_age %q: want a duration such as 168h", k.KeepAge)
		}
	}
	return r, nil
}

// topicAnswer converts the result of a call that returns a topic.
func topicAnswer(t stele.Topic, err error) (api.TopicAnswer, error) { return api.AnswerOf(t), err }

func (s *Server) listTopics(ctx context.Context, _ *http.Request, _ *params) ([]api.TopicAnswer, error) {
	topics, err := s.node.ListTopics(ctx)
	answer := make([]api.TopicAnswer, len(topics))
	for i, t := range topics {
		answer[i] = api.AnswerOf(t)
	}
	return answer, err
}

func (s *Server) describeTopic(ctx context.Context, r *http.Request, _ *params) (api.TopicAnswer, error) {
	return topicAnswer(s.node.DescribeTopic(ctx, r.PathValue("topic")))
}

func (s *Server) createTopic(ctx context.Context, r *http.Request, c api.CreateRequest) (api.TopicAnswer, error) {
	keep, err := retentionOf(c.KeepRequest)
	if err != nil {
		return api.TopicAnswer{}, err
	}
	tombstoneAge, err := tombstoneAgeOf(c.Compaction)
	if err != nil {
		return api.TopicAnswer{}, err
	}
	return topicAnswer(s.node.CreateTopic(ctx, r.PathValue("topic"), stele.TopicConfig{
		Partitions: c.Partitions, Replicas: c.Replicas, MaxBatchBytes: c.MaxBatchBytes, Retention: keep,
		Compact: c.Compact, TombstoneAge: tombstoneAge,
	}))
}

func (s *Server) setRetention(ctx context.Context, r *http.Request, k api.KeepRequest) (api.TopicAnswer, error) {
	keep, err := retentionOf(k)
	if err != nil {
		return api.TopicAnswer{}, err
	}
	return topicAnswer(s.node.SetRetention(ctx, r.PathValue("topic"), keep))
}

func (s *Server) undeleteTopic(ctx context.Context, r *http.Request, _ *params) (api.UndeleteAnswer, error) {
	name := r.PathValue("topic")
	was, _ := s.node.DescribeTopic(ctx, name) // what is wrong is found below
	t, err := s.node.UndeleteTopic(ctx, name)
	return api.UndeleteAnswer{TopicAnswer: api.AnswerOf(t), Idle: was.Incarnation == t.Incarnation && was.State == stele.TopicActive}, err
}

func (s *Server) deleteTopic(ctx context.Context, r *http.Request, p *params) error {
	var opts []stele.DeleteOption
	if text := p.values.Get("grace"); text != "" {
		grace, err := units.ParseDuration(text)
		if err != nil {
			return badRequest("grace=%q: want a duration such as 168h", text)
		}
		opts = append(opts, stele.WithGrace(grace))
	}
	return s.node.DeleteTopic(ctx, r.PathValue("topic"), opts...)
}
