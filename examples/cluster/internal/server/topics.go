package server

import (
	"net/http"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
)

func retentionOf(k api.KeepRequest) (r stele.Retention, err error) {
	if r.Bytes = k.KeepBytes; k.KeepAge != "" {
		if r.Age, err = time.ParseDuration(k.KeepAge); err != nil {
			return r, badRequest("keep_age %q: want a duration such as 168h", k.KeepAge)
		}
	}
	return r, nil
}

func (s *Server) listTopics(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	topics, err := s.node.ListTopics(ctx)
	if err != nil {
		return err
	}
	answer := make([]api.TopicAnswer, len(topics))
	for i, t := range topics {
		answer[i] = api.AnswerOf(t)
	}
	writeJSON(w, http.StatusOK, answer)
	return nil
}

func (s *Server) describeTopic(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	t, err := s.node.DescribeTopic(ctx, r.PathValue("topic"))
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusOK, api.AnswerOf(t))
	return nil
}

func (s *Server) createTopic(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	var c api.CreateRequest
	if err := readJSON(w, r, &c); err != nil {
		return err
	}
	keep, err := retentionOf(c.KeepRequest)
	if err != nil {
		return err
	}
	tombstoneAge, err := tombstoneAgeOf(c.Compaction)
	if err != nil {
		return err
	}
	t, err := s.node.CreateTopic(ctx, r.PathValue("topic"), stele.TopicConfig{
		Partitions: c.Partitions, Replicas: c.Replicas, MaxBatchBytes: c.MaxBatchBytes, Retention: keep,
		Compact: c.Compact, TombstoneAge: tombstoneAge,
	})
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusCreated, api.AnswerOf(t))
	return nil
}

func (s *Server) setRetention(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	var k api.KeepRequest
	if err := readJSON(w, r, &k); err != nil {
		return err
	}
	keep, err := retentionOf(k)
	if err != nil {
		return err
	}
	t, err := s.node.SetRetention(ctx, r.PathValue("topic"), keep)
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusOK, api.AnswerOf(t))
	return nil
}

func (s *Server) undeleteTopic(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r)
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	name := r.PathValue("topic")
	was, _ := s.node.DescribeTopic(ctx, name) // what is wrong is found below
	t, err := s.node.UndeleteTopic(ctx, name)
	if err != nil {
		return err
	}
	writeJSON(w, http.StatusOK, api.UndeleteAnswer{TopicAnswer: api.AnswerOf(t), Idle: was.Incarnation == t.Incarnation && was.State == stele.TopicActive})
	return nil
}

func (s *Server) deleteTopic(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "grace")
	var opts []stele.DeleteOption
	if text := p.values.Get("grace"); text != "" {
		grace, err := time.ParseDuration(text)
		if err != nil {
			p.fail("grace=%q: want a duration such as 168h", text)
		}
		opts = append(opts, stele.WithGrace(grace))
	}
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	if err := s.node.DeleteTopic(ctx, r.PathValue("topic"), opts...); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}
