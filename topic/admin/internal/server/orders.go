package server

import (
	"context"
	"net/http"
	"strconv"

	"github.com/stelelog/stele"
)

func (s *Server) promote(ctx context.Context, r *http.Request, _ *params) (string, error) {
	name := r.PathValue("member")
	return name + " has a vote", s.node.Promote(ctx, name)
}

func (s *Server) forget(ctx context.Context, r *http.Request, _ *params) (string, error) {
	text := r.PathValue("replica")
	id, err := strconv.ParseUint(text, 10, 64)
	if err != nil || id == 0 {
		return "", badRequest("replica %q: want a number above 0", text)
	}
	return "replica " + text + " is out of the metadata's group", s.node.Forget(ctx, stele.ReplicaID(id))
}

func (s *Server) transferMetadata(ctx context.Context, _ *http.Request, p *params) (string, error) {
	to := p.values.Get("to")
	return to + " leads the metadata", s.node.TransferLeadership(ctx, stele.TopicPartition{}, to)
}

func (s *Server) transferPartition(ctx context.Context, r *http.Request, p *params) (string, error) {
	to := p.values.Get("to")
	at := stele.TopicPartition{Topic: r.PathValue("topic"), Partition: uint32(p.number("partition", 1<<31, 0))}
	if p.err != nil {
		return "", p.err
	}
	return to + " leads " + at.String(), s.node.TransferLeadership(ctx, at, to)
}
